#' Connect to a cluster
#'
#' Finds a gateway and the credentials for it, without sending a request. If there is no endpoint,
#' it reads the file named by `WEIR_CONFIG`, or else the configuration of the cluster that
#' `weir start` runs in the working directory. A token from such a file is sent only to that file's
#' own gateway.
#'
#' @section Errors:
#' Failed requests signal a condition of the classes `weir_error` and `weir_CODE`, such as
#' `weir_NotFound`. If its field `outcome` is `"unknown"`, the change may have taken effect.
#'
#' @param endpoint The URL of a gateway. Default: the first URL in `WEIR_ENDPOINT`.
#' @param token An access token. Default: `WEIR_TOKEN`, or the file `WEIR_SECURITY_TOKEN_FILE`.
#' @param ca_file The certificate of the cluster's CA. Default: `WEIR_SECURITY_CA_FILE`.
#' @param retry_seconds How long to retry while the cluster is unavailable. A change is retried
#'   only if it is known not to have taken effect.
#' @return A `weir_client`, for the argument `client` of the other functions.
#' @examples
#' weir_connect("https://weir.example.com:19999", token = "secret")
#' @export
weir_connect <- function(endpoint = NULL, token = NULL, ca_file = NULL, retry_seconds = 30) {
  endpoint <- endpoint %||% variable("WEIR_ENDPOINT")
  config <- if (is.null(endpoint)) read_config(find_config())
  endpoint <- endpoint %||% config[["endpoint"]]
  if (!is_string(endpoint) || !grepl("^https?://", endpoint)) {
    fail("ConfigInvalid", 'Cannot connect: expected a URL such as "https://weir.example.com:19999"')
  }
  token <- token %||%
    variable("WEIR_TOKEN") %||%
    variable("WEIR_SECURITY_TOKEN") %||%
    config[["token"]] %||%
    read_token(variable("WEIR_SECURITY_TOKEN_FILE") %||% config[["tokenFile"]])
  certs <- variable("WEIR_SECURITY_CERTS_DIR") %||% config[["certsDir"]]
  ca_file <- ca_file %||%
    variable("WEIR_SECURITY_CA_FILE") %||%
    config[["caFile"]] %||%
    first_existing(file.path(certs, "ca.crt"))
  client <- list(
    endpoint = sub("/*(,.*)?$", "", endpoint),
    # A function keeps the token out of str() and tracebacks.
    token = function() token,
    ca_file = if (!is.null(ca_file)) normalizePath(ca_file, mustWork = TRUE),
    retry_seconds = retry_seconds
  )
  structure(client, class = "weir_client")
}

#' @export
print.weir_client <- function(x, ...) {
  cat("<weir_client ", x$endpoint, ">\n", sep = "")
  invisible(x)
}

find_config <- function() {
  variable("WEIR_CONFIG") %||%
    first_existing(c(".weir/ephemeral/weir.yaml", ".weir/weir.yaml", "weir.yaml")) %||%
    fail(
      "ConfigInvalid",
      'Cannot find a cluster in "', getwd(), '". ',
      "Hint: start one there (weir start), or set WEIR_ENDPOINT and WEIR_TOKEN"
    )
}

# Returns the section `security` of a configuration file, with the gateway's URL as `endpoint`.
read_config <- function(file) {
  force(file)
  # Drop the parser's message, which may quote a secret.
  config <- tryCatch(
    suppressWarnings(yaml::read_yaml(file, eval.expr = FALSE)),
    error = function(cause) NULL
  )
  if (!is.list(config)) fail("ConfigInvalid", 'Cannot read "', file, '": expected a YAML mapping')
  directory <- dirname(normalizePath(file))
  state <- sub("/ephemeral$", "", directory)
  # Any local user could listen on a stopped cluster's port and collect the token.
  if (basename(state) == ".weir" && !is_running(state)) {
    fail("Unavailable", "Cannot connect: the local cluster is stopped. Hint: weir start")
  }
  settings <- as.list(config$security)
  settings$tokenFile <- settings$tokenFile %||% first_existing(file.path(directory, "owner-token"))
  settings$endpoint <- config$gateway$publicUrl %||% fail(
    "ConfigInvalid",
    'Cannot find a gateway in "', file, '". Hint: set gateway.publicUrl there, or WEIR_ENDPOINT'
  )
  settings
}

is_running <- function(state) {
  lock <- file.path(state, "run", "supervisor.pid")
  # On Windows, pskill ends the process whatever the signal is.
  .Platform$OS.type == "unix" && file.exists(lock) &&
    tools::pskill(jsonlite::read_json(lock)$pid, signal = 0)
}

read_token <- function(file) {
  if (!is.null(file)) paste(readLines(file, warn = FALSE), collapse = "")
}

variable <- function(name) {
  value <- Sys.getenv(name)
  if (nzchar(value)) value
}

first_existing <- function(files) Find(file.exists, files)
