local_state <- function(env = parent.frame()) {
  withr::local_envvar(WEIR_CONFIG = NA, WEIR_ENDPOINT = NA, WEIR_TOKEN = NA, .local_envir = env)
  withr::local_dir(withr::local_tempdir(.local_envir = env), .local_envir = env)
  dir.create(".weir/run", recursive = TRUE)
  writeLines("gateway: {publicUrl: 'http://127.0.0.1:1/'}", ".weir/weir.yaml")
  writeLines("owner-secret", ".weir/owner-token")
  writeLines(sprintf('{"pid": %d}', Sys.getpid()), ".weir/run/supervisor.pid")
}

test_that("the owner's token goes only to the running local cluster", {
  skip_on_os("windows")
  local_state()
  expect_equal(weir_connect()$endpoint, "http://127.0.0.1:1")
  expect_equal(weir_connect()$token(), "owner-secret")
  expect_equal(weir_connect(token = "")$token(), "")
  expect_null(weir_connect("http://elsewhere")$token())
  writeLines('{"pid": 2147483647}', ".weir/run/supervisor.pid")
  expect_error(weir_connect(), "is stopped", class = "weir_Unavailable")
})

test_that("the local cluster is found from a subdirectory", {
  skip_on_os("windows")
  local_state()
  dir.create("a/b", recursive = TRUE)
  expect_equal(withr::with_dir("a/b", weir_connect())$token(), "owner-secret")
})

test_that("another user's cluster is refused", {
  skip_if_not(identical(Sys.info()[["effective_user"]], "root"))
  local_state()
  withr::local_envvar(SUDO_UID = NA)
  dir.create("a")
  system2("chown", c("15001", ".weir"))
  expect_error(withr::with_dir("a", weir_connect()), "uid 15001", class = "weir_ConfigInvalid")
  withr::local_envvar(SUDO_UID = "15001")
  expect_equal(withr::with_dir("a", weir_connect())$token(), "owner-secret")
})

test_that("files are read as people save them, but only in UTF-8", {
  skip_on_os("windows")
  local_state()
  writeBin(charToRaw("\ufeffsecret \r\n"), ".weir/owner-token")
  expect_equal(weir_connect()$token(), "secret")
  writeBin(as.raw(c(0xff, 0xfe, 0x61, 0)), ".weir/owner-token")
  expect_error(weir_connect(), "not UTF-8", class = "weir_ConfigInvalid")
  for (token in c("007", "0x10", "1.10", "no")) {
    cat("gateway: {publicUrl: 'http://a'}\nsecurity: {token:", token, "}", file = ".weir/weir.yaml")
    expect_identical(weir_connect()$token(), token)
  }
})

test_that("a client does not show its token", {
  client <- weir_connect("http://gateway", token = "secret")
  expect_no_match(capture.output(print(client), str(client)), "secret")
})

test_that("missing and invalid settings are explained", {
  local_state()
  unlink(".weir", recursive = TRUE)
  expect_error(weir_list(), "WEIR_ENDPOINT", class = "weir_ConfigInvalid")
  expect_error(weir_connect("gateway:19999"), "expected a URL")
  expect_error(weir_s3(endpoint = ""), "weir token create --s3")
  client <- weir_connect("http://127.0.0.1:1", retry_seconds = 0)
  for (path in list("a", "", NA_character_, NULL, c("/a", "/b"))) {
    expect_error(weir_remove(path, client = client), class = "weir_InvalidArgument")
  }
  error <- expect_error(weir_mkdir("/a", client), class = "weir_Unavailable")
  expect_equal(error$outcome, "notApplied")
})

test_that("a change is retried only if it did not take effect", {
  unavailable <- function(outcome) {
    body <- sprintf('{"code": "Unavailable", "detail": "No leader", "outcome": "%s"}', outcome)
    httr2::response(503, headers = "Content-Type: application/problem+json", body = charToRaw(body))
  }
  client <- weir_connect("http://gateway")
  httr2::local_mocked_responses(list(
    unavailable("notApplied"), unavailable("unknown"),
    unavailable("unknown"), httr2::response_json(body = list(entries = list()))
  ))
  expect_equal(expect_error(weir_rename("/a", "/b", client = client))$outcome, "unknown")
  expect_equal(nrow(weir_list(client = client)), 0)
})
