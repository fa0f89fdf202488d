test_that("bytes and unusual names survive a round trip", {
  directory <- new_directory()
  name <- "a b+c%20&d=#?\u00e9"
  for (size in c(0, 1, 1e5, 3e6)) {
    bytes <- as.raw(sample(0:255, size, replace = TRUE))
    path <- weir_write(bytes, file.path(directory, name))
    expect_identical(weir_read(paste0("weir:/", path)), bytes)
    expect_equal(weir_list(directory)[c("name", "size")], data.frame(name, size))
  }
})

test_that("readers and writers get their arguments, and compressed files stay compressed", {
  directory <- new_directory()
  path <- weir_write(iris, file.path(directory, "new/iris.csv"), write.csv, row.names = FALSE)
  expect_equal(weir_read(path, read.csv, stringsAsFactors = TRUE), iris)
  path <- weir_write(mtcars, file.path(directory, "cars.rds"), saveRDS)
  expect_identical(weir_read(path, readRDS), mtcars)
  expect_identical(weir_read(path)[1:2], as.raw(c(0x1f, 0x8b)))
})

test_that("a failed write or download keeps the old file", {
  path <- weir_write("old", file.path(new_directory(), "a"), writeLines)
  expect_error(weir_write("new", path, function(x, file) stop("broken")), "broken")
  expect_error(weir_write(raw(5e6), path, overwrite = FALSE), class = "weir_VersionConflict")
  expect_error(weir_write("new", path), "raw vector")
  file <- weir_download(path, file.path(withr::local_tempdir(), "a"))
  expect_error(weir_download(paste0(path, "-missing"), file), class = "weir_NotFound")
  expect_equal(readLines(file), "old")
  expect_equal(list.files(dirname(file), all.files = TRUE, no.. = TRUE), "a")
})

test_that("listings follow pages and subdirectories", {
  directory <- new_directory()
  expect_identical(weir_list(directory), weir_stat(directory)[0, ])
  for (name in c("a", "b", "c/d", "c/e/f")) weir_write(raw(1), file.path(directory, name))
  expect_equal(weir_list(directory)$kind, c("file", "file", "directory"))
  expect_equal(sum(weir_list(directory, recursive = TRUE)$size), 4)
  entries <- list_entries(weir_connect(), directory, recursive = TRUE, page_size = 1)
  expect_equal(column(entries, "name"), letters[1:6])
})

test_that("rename and remove destroy only what they are asked to", {
  directory <- new_directory()
  a <- weir_write(raw(1), file.path(directory, "a"))
  b <- weir_write(raw(2), file.path(directory, "b"))
  expect_error(weir_rename(a, b, overwrite = FALSE), class = "weir_AlreadyExists")
  expect_identical(weir_read(weir_rename(a, b)), raw(1))
  expect_error(weir_remove(directory), class = "weir_error")
  forged <- weir_connect(token = "forged")
  expect_error(weir_remove(b, client = forged), class = "weir_Unauthenticated")
  weir_remove(directory, recursive = TRUE)
  expect_error(weir_stat(directory), class = "weir_NotFound")
})

test_that("a load caches the matching files", {
  directory <- new_directory()
  for (name in c("a.bin", "b.txt")) {
    weir_write(as.raw(rep(1, 1e6)), file.path(directory, name), write_type = "CACHE_THROUGH")
  }
  run_data_job("free", directory)
  expect_equal(weir_load(directory, pattern = "*.bin")[1:2], list(files = 1, size = 1e6))
  expect_equal(weir_stat(file.path(directory, "a.bin"))$cached_bytes, 1e6)
})

test_that("arrow writes and queries a partitioned data set", {
  directory <- new_directory()
  arrow::write_dataset(mtcars, weir_arrow_path(directory), partitioning = "cyl")
  expect_equal(weir_list(directory)$name, c("cyl=4", "cyl=6", "cyl=8"))
  cars <- weir_dataset(directory) |>
    dplyr::filter(cyl == 6) |>
    dplyr::collect()
  expect_equal(sort(cars$mpg), sort(mtcars$mpg[mtcars$cyl == 6]))
})

test_that("a private file stays private through an upload and a download", {
  file <- tempfile()
  writeLines("secret", file)
  Sys.chmod(file, "600")
  path <- weir_upload(file, file.path(new_directory(), "a"))
  expect_equal(weir_stat(path)$mode, "0600")
  expect_equal(file.mode(weir_download(path, tempfile())), as.octmode("600"))
})
