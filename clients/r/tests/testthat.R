library(testthat)
library(weir)

test_check("weir")
