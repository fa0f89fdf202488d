#' List files
#'
#' `weir_list()` describes the entries of a directory, and `weir_stat()` a single path.
#'
#' @param path An absolute path in Weir, such as `"/data/a.csv"` or `"weir://data/a.csv"`.
#' @param recursive Also list subdirectories. Symbolic links are not followed.
#' @param client The result of [weir_connect()].
#' @return A data frame with the columns `path`, `name`, `kind`, `size` (bytes of a file), `mtime`,
#'   `mode`, `cached_bytes` and `persistence`.
#' @export
weir_list <- function(path = "/", recursive = FALSE, client = weir_connect()) {
  file_frame(list_entries(client, api_path(path), recursive))
}

#' @rdname weir_list
#' @export
weir_stat <- function(path, client = weir_connect()) {
  file_frame(list(call_api(client, "GET", "files/stat", list(path = api_path(path), cache = TRUE))))
}

#' Create, rename and remove
#'
#' `weir_mkdir()` creates a directory with its parents, and accepts an existing one.
#' `weir_rename()` is atomic. `weir_remove()` also deletes from the under file system.
#'
#' @inheritParams weir_list
#' @param to The new path, in the same mount.
#' @param overwrite Replace an existing file. If `FALSE`, an existing file is an error.
#' @param recursive Remove a directory with everything in it.
#' @return `path`, or `to` for a rename, invisibly.
#' @export
weir_mkdir <- function(path, client = weir_connect()) {
  call_api(client, "POST", "files/mkdir", body = list(path = api_path(path), parents = TRUE))
  invisible(path)
}

#' @rdname weir_mkdir
#' @export
weir_rename <- function(path, to, overwrite = TRUE, client = weir_connect()) {
  body <- list(from = api_path(path), to = api_path(to), noReplace = !overwrite)
  call_api(client, "POST", "files/rename", body = body)
  invisible(to)
}

#' @rdname weir_mkdir
#' @export
weir_remove <- function(path, recursive = FALSE, client = weir_connect()) {
  call_api(client, "DELETE", "files", list(path = api_path(path), recursive = recursive))
  invisible(path)
}

list_entries <- function(client, path, recursive, page_size = 5000) {
  query <- list(path = path, limit = page_size, cache = TRUE)
  entries <- list()
  repeat {
    page <- call_api(client, "GET", "files/list", query)
    entries <- c(entries, page$entries)
    query$after <- page[["next"]]
    if (is.null(query$after)) break
  }
  directories <- Filter(function(entry) recursive && entry$kind == "directory", entries)
  below <- lapply(directories, function(entry) list_entries(client, entry$path, TRUE, page_size))
  c(entries, unlist(below, recursive = FALSE))
}

file_frame <- function(entries) {
  kind <- column(entries, "kind")
  data.frame(
    path = column(entries, "path"),
    name = column(entries, "name"),
    kind = kind,
    # The API gives the number of entries as a directory's size, which would distort sums.
    size = replace(column(entries, "size", NA_real_), kind == "directory", 0),
    mtime = as.POSIXct(column(entries, "mtimeMs", NA_real_) / 1000),
    mode = column(entries, "mode"),
    cached_bytes = column(entries, "cachedBytes", 0),
    persistence = column(entries, "persistence")
  )
}
