# Returns a new directory in the test cluster. The suite `r` starts that cluster, and fails if a test
# is skipped. A plain `R CMD check` must not write to a cluster that the user has configured.
new_directory <- function() {
  skip_if_not(Sys.getenv("R_WEIR_TEST_CLUSTER") == "true", "there is no test cluster")
  weir_mkdir(paste0("/r-tests/", basename(tempfile("d"))))
}

# Runs a data job that the package has no function for.
run_data_job <- function(kind, path) {
  client <- weir_connect()
  job <- call_api(client, "POST", "data-jobs", body = list(kind = kind, path = path))
  while (job$state == "running") job <- call_api(client, "GET", paste0("data-jobs/", job$id))
}
