test_that("a job runs again only if its code or input has changed", {
  directory <- new_directory()
  withr::local_dir(withr::local_tempdir())
  script <- c('source("f.R")', "a <- commandArgs(TRUE)", "writeLines(f(readLines(a[1])), a[2])")
  writeLines(script, "job.R")
  writeLines("f <- toupper", "f.R")
  input <- weir_write(c("a", "b"), file.path(directory, "in"), writeLines)
  output <- file.path(directory, "out")
  run <- function() {
    job <- weir_run(c("Rscript", "./job.R", "{in}", "{out}"), input, output, code = "f.R")
    c(job$action, weir_read(output, readLines))
  }
  expect_equal(run(), c("recorded", "A", "B"))
  expect_equal(run(), c("unchanged", "A", "B"))
  writeLines("f <- rev", "f.R")
  expect_equal(run(), c("updated", "b", "a"))
  weir_write(c("c", "d"), input, writeLines)
  expect_equal(run(), c("updated", "d", "c"))
})

test_that("the lineage of a file lists its jobs in order", {
  paths <- file.path(new_directory(), c("a", "b"))
  first <- weir_run(c("sh", "-c", 'echo $X > "$0"', "{out}"), outputs = paths[1], env = c(X = "x"))
  weir_run(c("cp", "{in}", "{out}"), paths[1], paths[2])
  jobs <- weir_lineage(paths[2])
  expect_equal(jobs$path, paths)
  expect_equal(jobs$parents, list(numeric(), first$id))
  expect_equal(weir_read(weir_recover(paths[2]), readLines), "x")
})

test_that("a failed job reports its output", {
  output <- file.path(new_directory(), "out")
  command <- c("sh", "-c", "echo error $((6 * 7)) >&2; exit 1")
  expect_error(weir_run(command, outputs = output), "error 42", class = "weir_error")
})

test_that("a job with copy_inputs may remove a large input", {
  paths <- file.path(new_directory(), c("large", "out"))
  weir_write(raw(32 * 2^20), paths[1], writeBin)
  command <- c("sh", "-c", 'rm "$0" && echo removed > "$1"', "{in}", "{out}")
  weir_run(command, paths[1], paths[2], copy_inputs = TRUE)
  expect_equal(weir_read(paths[2], readLines), "removed")
})
