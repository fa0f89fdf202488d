#' Read a file
#'
#' `weir_read()` returns a file's bytes, or parses it. `weir_download()` streams it to a local file,
#' which is replaced only when the download is complete. Neither mixes two versions of the file.
#'
#' @inheritParams weir_list
#' @param reader A function such as `read.csv` or `readRDS`. It gets the name of a temporary copy,
#'   which is deleted when it returns, so it must not read lazily.
#' @param ... Further arguments for `reader`.
#' @param file The name of a local file.
#' @return `weir_read()` returns the result of `reader`, or a raw vector if there is none.
#'   `weir_download()` returns `file` invisibly.
#' @export
weir_read <- function(path, reader = NULL, ..., client = weir_connect()) {
  reader <- reader %||% read_bytes
  with_local_copy(path, function(file) {
    file.create(file) # The mode of a new download would cost a request.
    weir_download(path, file, client)
    reader(file, ...)
  })
}

#' @rdname weir_read
#' @export
weir_download <- function(path, file, client = weir_connect()) {
  request <- new_request(client, "GET", "files/content", list(path = api_path(path)))
  partial <- tempfile(".weir-", dirname(file))
  on.exit(unlink(partial, expand = FALSE))
  umask <- Sys.umask("077")
  is_created <- file.create(partial, showWarnings = FALSE)
  Sys.umask(umask)
  if (!is_created) {
    fail("InvalidArgument", 'Cannot create a file in the local directory "', dirname(file), '"')
  }
  perform(client, request, partial)
  # As with cp, an existing file keeps its mode, and a new one gets that of its source.
  mode <- if (file.exists(file)) file.mode(file) else mode_of_download(path, client) & !umask
  Sys.chmod(partial, mode, use_umask = FALSE)
  if (!file.rename(partial, file)) fail("InvalidArgument", 'Cannot replace "', file, '"')
  invisible(file)
}

#' Write a file
#'
#' Creates or replaces a file atomically, and creates missing parent directories. If `writer` fails
#' or the upload is interrupted, the old file stays. `weir_upload()` streams a local file.
#'
#' @inheritParams weir_read
#' @inheritParams weir_mkdir
#' @param x A raw vector, or any value that `writer` accepts.
#' @param writer A function such as `write.csv` or `saveRDS`. It gets `x` and a temporary file name.
#' @param ... Further arguments for `writer`.
#' @param write_type `"CACHE_THROUGH"` waits until the under file system has the file. The other
#'   types are `"ASYNC_THROUGH"`, `"THROUGH"` and `"MUST_CACHE"`. Default: that of the path.
#' @return `path`, invisibly.
#' @export
weir_write <- function(x, path, writer = NULL, ..., overwrite = TRUE, write_type = NULL,
                       client = weir_connect()) {
  if (is.null(writer) && !is.raw(x)) {
    fail("InvalidArgument", "Cannot write: expected a raw vector, or a writer such as saveRDS")
  }
  writer <- writer %||% write_bytes
  with_local_copy(path, function(file) {
    writer(x, file, ...)
    weir_upload(file, path, overwrite, write_type, client)
  })
}

#' @rdname weir_write
#' @export
weir_upload <- function(file, path, overwrite = TRUE, write_type = NULL, client = weir_connect()) {
  require_local_file(file)
  mode <- format(file.mode(file) & as.octmode("755") & !Sys.umask(), width = 4)
  query <- list(path = api_path(path), parents = TRUE, writeType = write_type, mode = mode)
  request <- new_request(client, "PUT", "files/content", query) |>
    httr2::req_headers(`If-None-Match` = if (!overwrite) "*") |>
    httr2::req_body_file(file, "application/octet-stream")
  perform(client, request)
  invisible(path)
}

# The group bits of a file with an ACL are its mask, which may grant more than the group has.
mode_of_download <- function(path, client) {
  info <- call_api(client, "GET", "files/stat", list(path = api_path(path), follow = TRUE))
  as.octmode(info$mode) & as.octmode(if (isTRUE(info$hasAcl)) "700" else "777")
}

# Calls `use` with a temporary file name. The name ends like `path`, because many readers and
# writers choose the format or compression by the extension.
with_local_copy <- function(path, use) {
  directory <- tempfile("weir-")
  dir.create(directory)
  on.exit(unlink(directory, recursive = TRUE))
  use(file.path(directory, basename(api_path(path))))
}

require_local_file <- function(file) {
  if (!is_string(file) || !file.exists(file) || dir.exists(file)) {
    fail("InvalidArgument", "Cannot upload ", deparse1(file), ": expected the name of a local file")
  }
}

read_bytes <- function(file) readBin(file, "raw", file.size(file))

write_bytes <- function(x, file) {
  writeBin(x, file)
  # R only warns if the disk is full.
  if (file.size(file) != length(x)) fail("NoSpace", 'Cannot write the temporary file "', file, '"')
}
