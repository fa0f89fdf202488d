#' Connect to a cluster
#'
#' Finds a gateway and the credentials for it, without sending a request. If there is no endpoint,
#' it reads the file named by `WEIR_CONFIG`, or else the configuration of the cluster that
#' `weir start` runs in the working directory or a parent, unless another user owns it, or else
#' `~/.config/weir/weir.yaml`. A token from such a file is sent only to that file's own gateway.
#'
#' @section Errors:
#' Failed requests signal a condition of the classes `weir_error` and `weir_CODE`, such as
#' `weir_NotFound`. If its field `outcome` is `"unknown"`, the change may have taken effect.
#'
#' @param endpoint Gateways' URLs in order of preference. Default: `WEIR_ENDPOINT`.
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
  endpoints <- if (is.character(endpoint)) trimws(unlist(strsplit(endpoint, ",")))
  if (length(endpoints) == 0 || !all(grepl("^https?://", endpoints))) {
    fail("ConfigInvalid", 'Cannot connect: expected a URL such as "https://weir.example.com:19999"')
  }
  token <- token %||%
    variable("WEIR_TOKEN") %||%
    variable("WEIR_SECURITY_TOKEN") %||%
    config[["token"]] %||%
    read_token(variable("WEIR_SECURITY_TOKEN_FILE") %||% config[["tokenFile"]]) %||%
    config$access[["token"]] %||%
    read_token(config[["loginFile"]])
  certs <- variable("WEIR_SECURITY_CERTS_DIR") %||% config[["certsDir"]]
  ca_file <- ca_file %||%
    variable("WEIR_SECURITY_CA_FILE") %||%
    config[["caFile"]] %||%
    ca_bundle(config$access[["ca"]]) %||%
    first_existing(file.path(certs, "ca.crt"))
  client <- list(
    endpoint = sub("/+$", "", endpoints),
    # A function keeps the token out of str() and tracebacks.
    token = function() token,
    ca_file = if (!is.null(ca_file)) normalizePath(ca_file, mustWork = TRUE),
    retry_seconds = retry_seconds
  )
  structure(client, class = "weir_client")
}

#' @export
print.weir_client <- function(x, ...) {
  cat("<weir_client ", toString(x$endpoint), ">\n", sep = "")
  invisible(x)
}

find_config <- function() {
  variable("WEIR_CONFIG") %||%
    config_in(find_home(getwd())) %||%
    user_config() %||%
    fail(
      "ConfigInvalid",
      'Cannot find a cluster from "', getwd(), '". ',
      "Hint: start one there (weir start), save your administrator's file as ",
      "~/.config/weir/weir.yaml, or set WEIR_ENDPOINT and WEIR_TOKEN"
    )
}

user_config <- function() {
  file <- file.path(xdg_directory("XDG_CONFIG_HOME", "~/.config"), "weir", "weir.yaml")
  if (exists_trusted(file)) file
}

xdg_directory <- function(name, default) {
  if (startsWith(Sys.getenv(name), "/")) Sys.getenv(name) else path.expand(default)
}

# Returns a temporary file with these CAs and the system's, because curl trusts only one file, and a
# gateway may have a certificate from a public CA.
ca_bundle <- function(pem) {
  if (is.null(pem)) {
    return(NULL)
  }
  file <- file.path(tempdir(check = TRUE), paste0("weir-", openssl::sha256(pem), ".crt"))
  if (!file.exists(file)) {
    system <- first_existing(c(
      variable("CURL_CA_BUNDLE"), "/etc/ssl/certs/ca-certificates.crt",
      "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem", "/etc/ssl/cert.pem"
    ))
    # Forked processes share the directory, and must not read half a file.
    draft <- tempfile()
    writeLines(c(pem, if (!is.null(system)) readLines(system, warn = FALSE)), draft)
    file.rename(draft, file)
  }
  file
}

# Returns the file of `weir login`, if it was for these gateways. Follows src/security/login-file.ts.
login_file <- function(config_file, cluster_name, endpoints) {
  digest <- substr(as.character(openssl::sha256(normalizePath(config_file))), 1, 16)
  state <- xdg_directory("XDG_STATE_HOME", "~/.local/state")
  file <- file.path(state, "weir", "logins", paste0(cluster_name, "-", digest))
  expected <- read_token(first_existing(paste0(file, ".gateway")))
  if (identical(expected, paste(endpoints, collapse = ","))) first_existing(file)
}

# Returns the nearest directory with .weir or weir.yaml. Follows src/lib/config/find-config.ts.
find_home <- function(cwd) {
  table <- if (file.exists("/proc/self/mountinfo")) readLines("/proc/self/mountinfo")
  points <- vapply(strsplit(as.character(table), " "), `[`, "", 5)
  points <- gsub("\\040", " ", points, fixed = TRUE)
  is_above <- startsWith(paste0(cwd, "/"), sprintf("%s/", points))
  # A Weir mount may hang, and other users may write to it.
  mount <- points[is_above & grepl(" - fuse.weir ", table, fixed = TRUE)][1]
  if (!is.na(mount)) {
    return(if (basename(mount) == "mnt" && exists_trusted(dirname(mount))) dirname(mount))
  }
  home <- cwd
  while (!any(file.exists(file.path(home, c(".weir", "weir.yaml"))))) {
    if (home == dirname(home) || home %in% points) {
      return(NULL)
    }
    home <- dirname(home)
  }
  # The directory's owner could swap its entries.
  if (exists_trusted(home)) home
}

config_in <- function(home) {
  if (is.null(home)) {
    return(NULL)
  }
  state <- file.path(home, ".weir")
  own <- file.path(home, "weir.yaml")
  first_existing(c(
    if (exists_trusted(state)) file.path(state, c("ephemeral/weir.yaml", "weir.yaml")),
    if (exists_trusted(own)) own
  ))
}

# Returns whether `path` exists. Fails unless this user, root or sudo's caller owns it.
exists_trusted <- function(path) {
  if (!file.exists(path) || .Platform$OS.type != "unix") {
    return(file.exists(path))
  }
  # R has neither geteuid nor lstat. The session owns its temporary directory, and ls(1) shows the
  # owner of a symbolic link itself.
  uid <- file.info(tempdir(check = TRUE))$uid
  listed <- system2("ls", c("-ldn", shQuote(path)), stdout = TRUE)
  owner <- strsplit(listed[1], " +")[[1]][3]
  if (!owner %in% c("0", if (uid == 0) variable("SUDO_UID") else sprintf("%d", uid))) {
    fail(
      "ConfigInvalid",
      'Cannot use "', path, '": it belongs to another user (uid ', owner, "). ",
      "Hint: run as its owner, or ask them for WEIR_ENDPOINT and WEIR_TOKEN"
    )
  }
  TRUE
}

# Returns the section `security` of a configuration file, with the gateway's URL as `endpoint`,
# and with the `access` and `loginFile` of a file from `weir cert issue client`.
read_config <- function(file) {
  lines <- read_lines(file)
  # Keep all values as text: a token 007 is no number, and the name "no" is no boolean.
  types <- c("int", "int#hex", "int#oct", "float", "float#fix", "float#exp", "bool#yes", "bool#no")
  as_typed <- sapply(types, function(type) identity)
  # Drop the parser's message, which may quote a secret.
  config <- tryCatch(
    suppressWarnings(yaml::yaml.load(lines, handlers = as_typed, eval.expr = FALSE)),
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
  # Outside the private state directory, another user could have planted their own token.
  owner_token <- if (basename(state) == ".weir") first_existing(file.path(directory, "owner-token"))
  settings$tokenFile <- settings$tokenFile %||% owner_token
  endpoints <- unlist(config$access$endpoints)
  settings$access <- config$access
  if (!is.null(endpoints)) settings$loginFile <- login_file(file, config$clusterName, endpoints)
  settings$endpoint <- endpoints %||% config$gateway$publicUrl %||% fail(
    "ConfigInvalid",
    'Cannot find a gateway in "', file, '". ',
    "Hint: use a file that weir cert issue client wrote while a gateway was running"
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
  if (!is.null(file)) trimws(paste(read_lines(file), collapse = ""))
}

# Reads a file that the user supplies. Follows src/lib/user-text.ts.
read_lines <- function(file) {
  force(file)
  refuse <- function(reason) fail("ConfigInvalid", 'Cannot read "', file, '": ', reason)
  lines <- tryCatch(
    readLines(file, encoding = "UTF-8", warn = FALSE),
    warning = function(cause) refuse(conditionMessage(cause))
  )
  if (!all(validUTF8(lines))) refuse("it is not UTF-8 text; save it in that encoding")
  sub("^\ufeff", "", lines)
}

variable <- function(name) {
  value <- Sys.getenv(name)
  if (nzchar(value)) value
}

first_existing <- function(files) Find(file.exists, files)
