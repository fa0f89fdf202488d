# Requests to the REST API, and the conversion of their results and errors.

fail <- function(code, ..., outcome = "notApplied") stop(weir_error(code, paste0(...), outcome))

weir_error <- function(code, message, outcome) {
  classes <- c(paste0("weir_", code), "weir_error")
  errorCondition(message, code = code, outcome = outcome, class = classes)
}

is_string <- function(x) is.character(x) && length(x) == 1 && !is.na(x)

# Returns the absolute path for "/a/b" or "weir://a/b".
api_path <- function(path) {
  if (!is_string(path) || !grepl("^(/|weir://)", path)) {
    fail("InvalidArgument", "Cannot use ", deparse1(path), ': expected one path such as "/data/a"')
  }
  sub("^weir:/+", "/", enc2utf8(unname(path)))
}

new_request <- function(client, method, route, query = list()) {
  request <- httr2::request(paste0(client$endpoint[1], "/api/v1/", route)) |>
    httr2::req_method(method) |>
    httr2::req_url_query(!!!query) |>
    httr2::req_options(followlocation = FALSE, cainfo = client$ca_file, noproxy = "*") |>
    httr2::req_error(is_error = function(response) FALSE)
  token <- client$token()
  if (is.null(token)) request else httr2::req_auth_bearer_token(request, trimws(token))
}

# Returns the successful response. With `file`, its body is saved there instead of in memory.
perform <- function(client, request, file = NULL) {
  deadline <- Sys.time() + client$retry_seconds
  target <- sub("^.*?/api/v1/", "/api/v1/", request$url, perl = TRUE)
  gateways <- client$endpoint
  repeat {
    request <- httr2::req_url(request, paste0(gateways[1], target))
    response <- tryCatch(httr2::req_perform(request, path = file), httr2_failure = identity)
    if (inherits(response, "httr2_response") && httr2::resp_status(response) < 300) {
      return(response)
    }
    error <- error_of(response)
    is_safe <- request$method == "GET" || error$outcome == "notApplied"
    if (!is_safe || !is_transient(response) || Sys.time() >= deadline) stop(error)
    gateways <- c(gateways[-1], gateways[1])
    if (gateways[1] == client$endpoint[1]) Sys.sleep(0.5)
  }
}

is_transient <- function(response) {
  if (inherits(response, "httr2_response")) {
    return(httr2::resp_status(response) %in% c(429, 502:504))
  }
  causes <- c("couldnt_connect", "got_nothing", "partial_file", "recv_error", "send_error")
  inherits(response$parent, paste0("curl_error_", causes))
}

error_of <- function(response) {
  if (inherits(response, "httr2_failure")) {
    cause <- response$parent %||% response
    outcome <- if (inherits(cause, "curl_error_couldnt_connect")) "notApplied" else "unknown"
    message <- paste("Cannot complete the request:", conditionMessage(cause))
    return(weir_error("Unavailable", message, outcome))
  }
  if (identical(httr2::resp_content_type(response), "application/problem+json")) {
    problem <- httr2::resp_body_json(response)
    return(weir_error(problem$code, problem$detail, problem$outcome))
  }
  message <- sprintf(
    "Cannot complete the request: the answer (HTTP %d) is not from Weir's REST API",
    httr2::resp_status(response)
  )
  weir_error("Unavailable", message, "unknown")
}

# Sends `body` as JSON, without its NULL fields, and returns the parsed response.
call_api <- function(client, method, route, query = list(), body = NULL) {
  request <- new_request(client, method, route, query)
  if (!is.null(body)) request <- httr2::req_body_json(request, Filter(Negate(is.null), body))
  response <- perform(client, request)
  if (httr2::resp_has_body(response)) httr2::resp_body_json(response)
}

# Returns one field of each JSON object. `missing` gives the type, and replaces absent fields.
column <- function(objects, field, missing = NA_character_) {
  vapply(objects, function(object) object[[field]] %||% missing, missing)
}
