#' Use data sets that are larger than memory
#'
#' `weir_dataset()` opens a directory of Parquet, CSV or Arrow files for dplyr. A query streams only
#' the partitions and columns that it needs. `weir_arrow_path()` returns a location for other arrow
#' functions, such as `write_dataset()` and `read_parquet()`.
#'
#' Both use Weir's S3 API, so the top-level directory must exist and be a valid bucket name.
#' The URL, the key and the CA come from the file that `weir cert issue client` writes, if
#' [weir_connect()] finds one. Otherwise they come from the variables that
#' `weir token create --s3` prints.
#'
#' @inheritParams weir_list
#' @param ... Further arguments for `arrow::open_dataset()`, such as `format = "csv"`.
#' @param s3 The result of `weir_s3()`.
#' @param endpoint The URL of a gateway's S3 API.
#' @param access_key,secret_key An S3 access key of a Weir user.
#' @param ca_file The certificate of the cluster's CA. Default: `WEIR_SECURITY_CA_FILE`.
#' @return An arrow `Dataset`, `SubTreeFileSystem` or `S3FileSystem`, respectively.
#' @export
weir_dataset <- function(path, ..., s3 = weir_s3()) {
  location <- weir_arrow_path(path, s3)
  arrow::open_dataset(location, ...)
}

#' @rdname weir_dataset
#' @export
weir_arrow_path <- function(path, s3 = weir_s3()) s3$path(sub("^/+", "", api_path(path)))

#' @rdname weir_dataset
#' @export
weir_s3 <- function(endpoint = NULL, access_key = NULL, secret_key = NULL, ca_file = NULL) {
  # The file comes before the variables, which may be for a real AWS account.
  access <- if (is.null(endpoint %||% variable("WEIR_ENDPOINT"))) {
    tryCatch(read_config(find_config())$access, weir_error = function(cause) NULL)
  }
  endpoint <- endpoint %||% access[["s3Endpoint"]] %||% Sys.getenv("AWS_ENDPOINT_URL")
  access_key <- access_key %||% access[["s3AccessKeyId"]] %||% Sys.getenv("AWS_ACCESS_KEY_ID")
  secret_key <- secret_key %||% access[["s3SecretAccessKey"]] %||%
    Sys.getenv("AWS_SECRET_ACCESS_KEY")
  ca_file <- ca_file %||% variable("WEIR_SECURITY_CA_FILE") %||% ca_bundle(access[["ca"]])
  # Without an endpoint, arrow would send the data to Amazon.
  if (!grepl("^https?://.", endpoint) || !nzchar(access_key) || !nzchar(secret_key)) {
    fail(
      "ConfigInvalid",
      "Cannot use the S3 API: expected its URL and an access key. ",
      "Hint: use a file from weir cert issue client --name USER, or ",
      'run eval "$(weir token create --s3)" before starting R'
    )
  }
  if (!requireNamespace("arrow", quietly = TRUE) || !arrow::arrow_with_s3()) {
    fail("NotSupported", "Cannot use the S3 API: it needs the package arrow, built with S3 support")
  }
  host <- gsub("^https?://|/+$", "", endpoint)
  if (startsWith(endpoint, "https:") && !is.null(ca_file)) {
    # Arrow accepts a CA only in a URI, which in turn cannot set the timeout.
    parts <- c(access_key, secret_key, host, normalizePath(ca_file, mustWork = TRUE))
    parts <- utils::URLencode(parts, reserved = TRUE, repeated = TRUE)
    uri <- "s3://%s:%s@?region=us-east-1&endpoint_override=%s&tls_ca_file_path=%s"
    return(arrow::FileSystem$from_uri(do.call(sprintf, as.list(c(uri, parts))))$fs)
  }
  arrow::S3FileSystem$create(
    access_key = access_key,
    secret_key = secret_key,
    scheme = sub(":.*", "", endpoint),
    endpoint_override = host,
    region = "us-east-1",
    # The default of three seconds is too short for an election or a read from slow storage.
    request_timeout = 120
  )
}
