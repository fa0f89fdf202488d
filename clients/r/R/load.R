#' Load files into the cache
#'
#' Caches a file or tree on the workers, and waits for it. An interrupt cancels the load. It is an
#' error if any file fails to load.
#'
#' @inheritParams weir_list
#' @param pattern A glob for the paths below the directory, such as `"**/*.parquet"`.
#' @param replicas The number of workers that cache each block. Default: 1.
#' @return A list with the number of `files`, their `size` in bytes, and the `loaded_bytes` that
#'   were not cached before.
#' @export
weir_load <- function(path, pattern = NULL, replicas = NULL, client = weir_connect()) {
  body <- list(kind = "load", path = api_path(path), pattern = pattern, replicas = replicas)
  job <- call_api(client, "POST", "data-jobs", body = body)
  route <- sprintf("data-jobs/%.0f", job$id)
  withCallingHandlers(
    while (job$state == "running") {
      Sys.sleep(0.2)
      job <- call_api(client, "GET", route)
    },
    interrupt = function(condition) try(call_api(client, "POST", paste0(route, "/cancel")))
  )
  if (job$state == "cancelled") fail("Cancelled", 'Cannot load "', path, '": it was cancelled')
  if (job$failed > 0) {
    details <- sprintf('\n"%s": %s', column(job$failures, "path"), column(job$failures, "detail"))
    summary <- sprintf('Cannot load %.0f of %.0f files in "%s"', job$failed, job$matched, path)
    fail(job$failures[[1]]$code, summary, paste(details, collapse = ""))
  }
  counts <- list(files = job$done, size = job$processedBytes, loaded_bytes = job$movedBytes)
  lapply(counts, as.numeric)
}
