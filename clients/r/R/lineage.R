#' Record and run a job
#'
#' Records a command with a copy of its scripts, runs it on a worker, and waits for it. If an output
#' is lost, Weir runs the job again. Repeating the call runs nothing unless the command, a script or
#' an input has changed. An interrupt stops the wait, but not the job.
#'
#' @inheritParams weir_list
#' @param command The program and its arguments. `{in}`, `{out}`, `{in:N}` and `{out:N}` stand for
#'   the files, counted from 0.
#' @param inputs Files, directories and globs in Weir.
#' @param outputs Paths in Weir. A directory ends in `/`.
#' @param name A name that is unique among your jobs.
#' @param code Other local files that the job needs, such as those it reads with `source()`.
#'   Local `.R` files that `command` names are always included. Installed packages are not.
#' @param env A named character vector of environment variables. For `Rscript`, the default `PATH`
#'   prefers this session's R installation, if the worker has it.
#' @param deterministic Whether each run writes the same bytes. If not, outputs are never recomputed.
#' @param timeout_seconds The time limit of one run. By default there is none.
#' @param force Whether to replace existing files at the output paths that differ from the result.
#' @param resumable Whether the job gets a directory, `WEIR_CHECKPOINT_DIR`, that its next attempt finds.
#' @param copy_inputs Whether to copy large inputs too, for a program that changes or removes them.
#' @param cpus A limit in cores.
#' @param memory_bytes A limit on the memory of all the job's processes.
#' @param gpus The number of GPUs that the job has to itself. By default it has none.
#' @param partition A Slurm partition that the admin allows.
#' @param image A container image that the admin allows, for jobs on Kubernetes.
#' @return A list with the job's `id` and the `action`: `"recorded"`, `"updated"` or `"unchanged"`.
#'   If the job fails, the error contains the end of its output.
#' @export
weir_run <- function(command, inputs = character(), outputs, name = NULL, code = character(),
                     env = character(), deterministic = TRUE, timeout_seconds = NULL, force = FALSE,
                     resumable = FALSE, copy_inputs = FALSE, cpus = NULL, memory_bytes = NULL,
                     gpus = NULL, partition = NULL, image = NULL, client = weir_connect()) {
  scripts <- command[grepl("\\.[Rr]$", command) & file.exists(command)]
  code <- unique(c(scripts, code))
  if (identical(command[[1]], "Rscript") && !"PATH" %in% names(env)) {
    env[["PATH"]] <- paste0(R.home("bin"), ":/usr/local/bin:/usr/bin:/bin")
  }
  job <- call_api(client, "POST", "lineage/jobs", body = list(
    name = name,
    argv = as.list(unname(command)),
    inputs = lapply(unname(inputs), api_path),
    outputs = lapply(unname(outputs), api_path),
    code = unique(lapply(code, code_upload)),
    workingDirectory = if (length(code) > 0) code_path("."),
    environment = if (length(env) > 0) as.list(env),
    deterministic = deterministic,
    resumable = resumable,
    copyInputs = copy_inputs,
    force = force,
    cpuMillis = if (!is.null(cpus)) round(cpus * 1000),
    memoryBytes = memory_bytes,
    gpus = gpus,
    partition = partition,
    image = image,
    timeoutMs = if (!is.null(timeout_seconds)) round(timeout_seconds * 1000)
  ))
  query <- list(discard = if (job$action != "unchanged") "true")
  post_until_finished(client, sprintf("lineage/jobs/%.0f/run", job$id), query = query)
  list(id = job$id, action = job$action)
}

#' Inspect lineage and recover files
#'
#' `weir_lineage()` lists the jobs upstream and downstream of a file, or all your jobs.
#' `weir_recover()` recomputes a lost file, or the lost files of a directory, and waits for them.
#'
#' @inheritParams weir_list
#' @return `weir_lineage()` returns a data frame in dependency order, with the columns `id`, `name`,
#'   `state`, `command`, `path` (the first output) and `parents` (a list of job ids).
#'   `weir_recover()` returns `path` invisibly.
#' @export
weir_lineage <- function(path = NULL, client = weir_connect()) {
  query <- list(path = if (!is.null(path)) api_path(path), limit = 10000)
  graph <- call_api(client, "GET", "lineage/graph", query)
  if (graph$truncated) warning("Only the newest 10,000 jobs are listed")
  jobs <- data.frame(
    id = column(graph$nodes, "id", NA_real_),
    name = column(graph$nodes, "name"),
    state = column(graph$nodes, "state"),
    command = column(graph$nodes, "command"),
    path = column(graph$nodes, "path")
  )
  jobs$parents <- lapply(graph$nodes, function(node) as.numeric(node$parents))
  jobs
}

#' @rdname weir_lineage
#' @export
weir_recover <- function(path, client = weir_connect()) {
  post_until_finished(client, "lineage/recover", list(path = api_path(path)))
  invisible(path)
}

post_until_finished <- function(client, route, body = NULL, query = list()) {
  repeat if (call_api(client, "POST", route, query, body = body)$finished) break
}

code_upload <- function(file) {
  require_local_file(file)
  list(
    path = code_path(file),
    content = gsub("\n", "", jsonlite::base64_enc(read_bytes(file)), fixed = TRUE),
    mode = as.integer(file.mode(file) & "777")
  )
}

# Returns an absolute path. Unlike normalizePath, it keeps symbolic links, so that the job finds
# each file under the name that its command uses.
code_path <- function(file) {
  file <- path.expand(file)
  if (!startsWith(file, "/")) file <- file.path(getwd(), file)
  parts <- character()
  for (part in strsplit(file, "/", fixed = TRUE)[[1]]) {
    if (part == "..") {
      parts <- parts[-length(parts)]
    } else if (!part %in% c("", ".")) {
      parts <- c(parts, part)
    }
  }
  paste0("/", paste(parts, collapse = "/"))
}
