/**
 * Declares every metric that Weir exports. docs/reference/metrics.md is generated from this file.
 *
 * Label values must come from a small, fixed set. Never use a path, a user name or any other text
 * that a client chooses.
 */

export interface MetricDefinition {
  readonly type: "counter" | "gauge" | "histogram";
  readonly help: string;
  readonly labelNames: readonly string[];
}

function define<Type extends MetricDefinition["type"]>(type: Type) {
  return (help: string, ...labelNames: string[]) => ({ type, help, labelNames });
}
const counter = define("counter");
const gauge = define("gauge");
const histogram = define("histogram");

const common = {
  weir_build_info: gauge("Always 1. The labels describe the process.", "role", "version"),
  weir_ready: gauge("1 if /readyz succeeds, otherwise 0."),
  weir_event_loop_busy_seconds_total: counter("Time that the main thread was not idle."),
  weir_memory_limit_bytes: gauge("The memory limit in force."),
  weir_memory_anonymous_bytes: gauge("The memory that counts toward the limit (`RssAnon`)."),
  weir_cpu_wait_ratio: gauge("Share of the last 10 s that the main thread waited for a CPU."),
  weir_cpu_throttled_ratio: gauge(
    "Share of the scheduling periods of the last 10 s in which a cgroup's CPU limit was reached.",
  ),
  weir_cpu_starved: gauge("1 if the process is starved of CPU, by either of these measures."),
  weir_certificate_expiry_timestamp_seconds: gauge(
    "Earliest expiry of the process's certificate (own), its CAs (ca) or gateway.certFile (https).",
    "certificate",
  ),
  weir_certificate_expiring: gauge(
    "1 if less than 30 days and less than a quarter of a certificate's lifetime remain.",
    "certificate",
  ),
};

const rpc = {
  weir_rpc_duration_seconds: histogram(
    "Time from the arrival of a call to its result. Excludes streams, but includes long polls.",
    "method",
  ),
  weir_rpc_errors_total: counter("Calls that failed, by Weir error code.", "code"),
};

const servers = {
  weir_refused_requests_total: counter(
    "Requests that were pushed back because their user or client had too many open.",
  ),
};

const master = {
  weir_raft_is_leader: gauge("1 if this master is the leader."),
  weir_raft_has_leader: gauge("1 if this master knows of a leader."),
  weir_raft_term: gauge("Current Raft term. It grows with each election."),
  weir_raft_commit_index: gauge("Index of the last log entry known to be committed."),
  weir_raft_applied_index: gauge("Index of the last log entry applied to the metastore."),
  weir_raft_commit_duration_seconds: histogram(
    "Time from proposing a log entry until it is committed and applied.",
  ),
  weir_feed_subscriptions: gauge("Clients that get their metadata changes from this master."),
  weir_feed_topics: gauge("Files, directories and sessions that those clients watch, in total."),
  weir_journal_sync_duration_seconds: histogram("Time to write and sync a batch of the journal."),
  weir_master_disk_available_bytes: gauge("Free space on the file system of master.dataDir."),
  weir_master_disk_reserved_bytes: gauge("Free space below which this master refuses writes."),
  weir_master_replica_locations: gauge(
    "Replicas that this master tracks. Cached data is not among them.",
  ),
};

const leader = {
  weir_cluster_problems: gauge(
    "Problems and warnings that the leader reports to weir status.",
    "kind",
  ),
  weir_cluster_workers: gauge("Workers that are live, suspect or lost.", "state"),
  weir_cluster_version: gauge("The format in use. It rises when an upgrade is finalized."),
  weir_cluster_inodes: gauge("Files, directories and symbolic links in the namespace."),
  weir_cluster_directory_leases: gauge("Directory leases that clients hold."),
  weir_cluster_lease_waiting_requests: gauge("Requests that wait for a recalled directory lease."),
  weir_cluster_lease_recalls_total: counter("Directory leases recalled in this leader's term."),
  weir_cluster_lease_revocations_total: counter(
    "Directory lease recalls that timed out in this leader's term.",
  ),
  weir_cluster_notifications_total: counter(
    "Bucket events in this leader's term: queued, coalesced, ignored or overflowed.",
    "result",
  ),
  weir_cluster_notification_checks_total: counter(
    "Attempts to check a notified path: checked, uncached, deferred, unbounded, invalid or failed.",
    "result",
  ),
  weir_cluster_notification_expiries_total: counter(
    "Times that a mount's metadata was expired because its events could not be checked singly.",
  ),
  weir_cluster_notifications_pending: gauge("Notified paths that are not checked yet."),
  weir_cluster_writeback_operations: gauge("Operations that wait for write-back to a UFS."),
  weir_cluster_writeback_oldest_age_seconds: gauge(
    "Age of the oldest change that is queued for write-back, or 0.",
  ),
  weir_raft_member_up: gauge("1 if the master responds to the leader.", "member"),
  weir_raft_member_lag_entries: gauge("Log entries that the master has yet to store.", "member"),
};

const traffic = {
  weir_cluster_read_bytes_total: counter("Bytes that clients read."),
  weir_cluster_short_circuit_bytes_total: counter("Bytes that clients read directly from a tier."),
  weir_cluster_cache_miss_bytes_total: counter("Bytes fetched from a UFS for readers."),
  weir_cluster_written_bytes_total: counter("Bytes that clients wrote."),
  weir_cluster_ufs_read_bytes_total: counter("Bytes read from a UFS, including by load jobs."),
  weir_cluster_ufs_written_bytes_total: counter("Bytes written to a UFS."),
  weir_cluster_mount_read_bytes_total: counter(
    "Bytes of persisted data that clients and jobs read.",
    "mount_id",
  ),
  weir_cluster_mount_read_requests_total: counter(
    "Sequential runs among those reads. Without Weir, each takes at least one UFS request.",
    "mount_id",
  ),
  weir_cluster_mount_fetched_bytes_total: counter(
    "Bytes fetched from the UFS. Subtract them from the bytes read to get the savings.",
    "mount_id",
  ),
  weir_cluster_mount_fetch_requests_total: counter("Read requests sent to the UFS.", "mount_id"),
  weir_cluster_mount_ufs_requests_total: counter(
    "All requests sent to the UFS, with retries: `get`, `head`, `list`, `put` or `delete`.",
    "mount_id",
    "kind",
  ),
  weir_cluster_mount_written_bytes_total: counter("Bytes that clients and jobs wrote.", "mount_id"),
  weir_cluster_mount_miss_bytes_total: counter(
    "Bytes fetched from the UFS for readers.",
    "mount_id",
  ),
  weir_cluster_mount_passthrough_bytes_total: counter(
    "Size of the persisted files opened with FUSE passthrough, whose reads are not counted.",
    "mount_id",
  ),
  weir_cluster_share_read_bytes_total: counter(
    "Bytes read in each share of the cache, with whole files for passthrough. The id 0 stands for all other data.",
    "share_id",
  ),
  weir_cluster_share_written_bytes_total: counter("Bytes that clients and jobs wrote.", "share_id"),
  weir_cluster_share_miss_bytes_total: counter("Bytes fetched from a UFS for readers.", "share_id"),
  weir_cluster_share_fetch_requests_total: counter("Read requests sent to a UFS.", "share_id"),
  weir_cluster_metadata_operations_total: counter(
    "Metadata reads and changes requested by clients.",
  ),
};

const worker = {
  weir_worker_streamed_bytes_total: counter("Bytes sent to readers, except by short-circuit I/O."),
  weir_worker_redirected_bytes_total: counter(
    "Bytes of hot stripes whose readers were sent to other workers.",
  ),
  weir_worker_loaded_bytes_total: counter("Bytes loaded from a UFS."),
  weir_worker_written_bytes_total: counter("Bytes written to this worker, including replicas."),
  weir_worker_tier_written_bytes_total: counter(
    "Bytes written to the cache tiers, including cached reads and moves between tiers.",
    "medium",
  ),
  weir_worker_data_threads: gauge("Data threads that are running."),
  weir_worker_data_thread_bytes_total: counter("Bytes that data threads have moved."),
  weir_worker_checksummed_bytes_total: counter("Bytes whose checksum this worker has computed."),
  weir_worker_tier_capacity_bytes: gauge("Capacity of the cache tiers.", "medium"),
  weir_worker_tier_used_bytes: gauge("Space in use in the cache tiers.", "medium"),
  weir_worker_unpersisted_bytes: gauge("Size of the replicas that are not in a UFS yet."),
  weir_worker_block_files: gauge("Block files in the cache tiers."),
  weir_worker_full: gauge("1 if a write was refused for lack of space in the last few seconds."),
  weir_worker_failing_directories: gauge("Tier directories on a failed or hung disk."),
  weir_worker_damaged_blocks_total: counter("Blocks found to be corrupt or unreadable."),
  weir_worker_evictions_total: counter("Block files evicted from the cache."),
  weir_worker_share_used_bytes: gauge(
    "Bytes stored in each share of the cache, without nested shares. The id 0 stands for all other data.",
    "share_id",
  ),
  weir_worker_share_evicted_bytes_total: counter(
    "Bytes evicted from each share of the cache.",
    "share_id",
  ),
  weir_worker_refused_bytes_total: counter(
    "Bytes that were read but not admitted to a full cache.",
  ),
  weir_worker_jobs_total: counter("Lineage jobs run."),
  weir_ufs_duration_seconds: histogram(
    "Duration of UFS calls. For a read, the time until its first bytes.",
    "scheme",
    "operation",
  ),
  weir_ufs_errors_total: counter("UFS calls that failed, by Weir error code.", "code"),
  weir_ufs_limit_wait_seconds_total: counter(
    "Time that UFS calls waited for a mount's rate limit: demand, load or writeback.",
    "priority",
  ),
  weir_ufs_limit_waiting_calls: gauge(
    "UFS calls that are waiting for a mount's limit on bytes or requests.",
    "resource",
  ),
};

const mount = {
  weir_fuse_duration_seconds: histogram("Time to answer a FUSE request.", "operation"),
  weir_fuse_errors_total: counter("FUSE requests that failed.", "errno"),
  weir_fuse_read_bytes_total: counter("Bytes read, except from the page cache or by passthrough."),
  weir_fuse_written_bytes_total: counter("Bytes written through the mount."),
  weir_fuse_open_files: gauge("Open file handles."),
};

const gateway = {
  weir_http_request_duration_seconds: histogram(
    "Time from the arrival of a request to the end of its response, by route pattern.",
    "method",
    "route",
  ),
  weir_http_responses_total: counter("Responses by HTTP status code.", "code"),
  weir_gateway_processes: gauge(
    "Processes of this gateway. Counters, histograms and memory are sums over them.",
  ),
  weir_gateway_process_failures_total: counter(
    "Child processes that crashed, hung or could not start.",
  ),
};

/** The metrics, grouped by the kind of process that exports them. */
export const metricGroups: Readonly<Record<string, Readonly<Record<string, MetricDefinition>>>> = {
  "All processes": common,
  "Masters and workers": rpc,
  "Masters, workers and gateways": servers,
  Masters: master,
  "The leader": leader,
  "Cluster traffic (sum over all masters)": traffic,
  Workers: worker,
  "FUSE mounts": mount,
  Gateways: gateway,
};

export const catalog = {
  ...common,
  ...rpc,
  ...servers,
  ...master,
  ...leader,
  ...traffic,
  ...worker,
  ...mount,
  ...gateway,
};

export type MetricName<Type extends MetricDefinition["type"]> = {
  [Name in keyof typeof catalog]: (typeof catalog)[Name]["type"] extends Type ? Name : never;
}[keyof typeof catalog];

/**
 * The prom-client default metrics to export. Some of the others violate Prometheus naming rules.
 */
export const runtimeMetrics: readonly string[] = [
  // Collecting this one is what updates the total.
  "process_cpu_user_seconds_total",
  "process_cpu_seconds_total",
  "process_start_time_seconds",
  "process_resident_memory_bytes",
  "process_open_fds",
  "process_max_fds",
  "nodejs_heap_size_used_bytes",
  "nodejs_external_memory_bytes",
  "nodejs_eventloop_lag_seconds",
  "nodejs_gc_duration_seconds",
  "nodejs_version_info",
];
