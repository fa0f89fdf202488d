/** Schemas of the routes that list and inspect processes. Only admins may inspect a process. */
import * as z from "zod";

export const logLevel = z.enum(["debug", "info", "warn", "error"]);
export type LogLevel = z.infer<typeof logLevel>;

export const processEntry = z.object({
  id: z.string().describe("Such as master-1, worker-2, gateway-3fa9c1d2 or mount-07be55a0"),
  kind: z.enum(["master", "worker", "gateway", "mount"]),
  host: z.string(),
  address: z.string().describe("A server's RPC address, a gateway's URL, or a mount point"),
  s3Url: z.string().optional().describe("The URL of a gateway's S3 API"),
  metricsUrl: z.string().optional().describe("Base URL of /metrics, /livez and /readyz"),
  isUp: z.boolean(),
});
export type ProcessEntry = z.infer<typeof processEntry>;

/** GET /api/v1/processes. Needs no quorum. */
export const processList = z.object({ processes: z.array(processEntry) });
export type ProcessList = z.infer<typeof processList>;

export const processParams = z.object({ id: z.string().min(1).max(64) });

/** GET /api/v1/processes/:id */
export const processInfo = z.object({
  version: z.string(),
  nodeVersion: z.string(),
  pid: z.number(),
  uptimeMs: z.number(),
  residentBytes: z.number(),
  logLevel,
  wallClockMs: z.number(),
  clockSkewMs: z
    .number()
    .describe("Minimum difference from the gateway's clock; positive if the process is ahead"),
  certificateExpiresAtMs: z.number().optional(),
  disks: z.array(
    z.object({
      path: z.string(),
      purpose: z.string(),
      totalBytes: z.number(),
      freeBytes: z.number(),
      error: z.string().optional().describe("Why the sizes are unknown and given as 0"),
    }),
  ),
  mountPointProblem: z
    .string()
    .optional()
    .describe("Why a worker cannot run jobs that expect their files at a mount point"),
});
export type ProcessInfo = z.infer<typeof processInfo>;

/** GET /api/v1/processes/:id/config. Secrets are redacted. */
export const processConfig = z.object({
  settings: z.array(
    z.object({
      key: z.string().describe("Dotted key, such as worker.jobSlots"),
      value: z.unknown(),
      isDefault: z.boolean(),
    }),
  ),
});
export type ProcessConfig = z.infer<typeof processConfig>;

const limit = z.coerce.number().int().min(1).max(2000).default(200);

export const logQuery = z.object({
  after: z
    .string()
    .max(64)
    .optional()
    .describe("The last page's cursor. Default: the newest lines"),
  limit,
});

export const logRecord = z.object({
  time: z.string().describe("ISO 8601"),
  level: logLevel,
  message: z.string(),
  fields: z.record(z.string(), z.unknown()),
});
export type LogRecord = z.infer<typeof logRecord>;

/**
 * Response of GET /api/v1/processes/:id/logs?after=&limit=, oldest line first. A cursor from before
 * the process restarted is accepted, and reads from the start of the new log.
 */
export const logPage = z.object({
  records: z.array(logRecord),
  cursor: z.string(),
  dropped: z.number().describe("Lines after the cursor that are no longer in memory"),
  level: logLevel.describe("The current log level"),
});
export type LogPage = z.infer<typeof logPage>;

/** PUT /api/v1/processes/:id/log-level: the request and the response. */
export const logLevelSetting = z.object({ level: logLevel });

export const auditQuery = z.object({
  category: z.enum(["admin", "denied", "files"]).default("admin"),
  process: processParams.shape.id.optional().describe("Default: all masters and workers"),
  limit,
});

export const auditRecord = z.looseObject({
  process: z.string(),
  time: z.string().describe("ISO 8601"),
  principal: z.string().nullish(),
  role: z.string().optional(),
  peer: z.string().optional(),
  operation: z.string().optional(),
  result: z.string().optional(),
  target: z.unknown().optional(),
  dropped: z
    .number()
    .optional()
    .describe("Number of audit records that were dropped; this record stands in for them"),
});
export type AuditRecord = z.infer<typeof auditRecord>;

/** Response of GET /api/v1/audit?category=&process=&limit=: the latest records, in time order. */
export const auditTail = z.object({
  records: z.array(auditRecord),
  unreachable: z.array(z.string()).describe("Processes whose records are missing"),
});
export type AuditTail = z.infer<typeof auditTail>;

/** GET /api/v1/prometheus/targets, in the format of Prometheus's HTTP service discovery. */
export const scrapeTargets = z.array(
  z.object({ targets: z.array(z.string()), labels: z.record(z.string(), z.string()) }),
);
export type ScrapeTargets = z.infer<typeof scrapeTargets>;
