/** The diagnostic methods that every process serves, and the messages that list processes. */
import {
  appended,
  boolean,
  bytes,
  type Infer,
  list,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { fieldSince } from "../../lib/codec/additions.ts";
import { logLevels } from "../../lib/log-buffer.ts";
import { method } from "../tcp/method.ts";
import { caller } from "./namespace.ts";

const level = word(...logLevels);

export const processEntry = struct({
  /** A master's name, `worker-ID`, `gateway-HASH` or `mount-HASH`. It survives restarts. */
  id: text,
  kind: word("master", "worker", "gateway", "mount"),
  host: text,
  /**
   * A server's RPC address, a gateway's URL, or a FUSE mount point. Only admins see mount points.
   */
  address: text,
  /** The base URL of `/metrics`, `/livez` and `/readyz`. Unknown for a master that is down. */
  metricsUrl: optional(text),
  isUp: boolean,
  /** The endpoint of a gateway's S3 API. */
  s3Url: appended(text),
});
export type ProcessEntry = Infer<typeof processEntry>;

export const diskSpace = struct({
  path: text,
  /**
   * What the directory is used for: `journal`, `scratch`, `audit`, or a tier such as `MEM tier`.
   */
  purpose: text,
  totalBytes: unsigned(),
  freeBytes: unsigned(),
  /** The error, if the disk could not be measured. Both sizes are then 0. */
  error: optional(text),
});
export type DiskSpace = Infer<typeof diskSpace>;

/**
 * Fields common to all diagnostic requests. If `process` is set, the master forwards the request to
 * the gateway or mount with that id.
 */
const target = { process: appended(text), caller: appended(caller) };

/** The certificate of a worker's NATS server, and the secrets whose logins it has just accepted. */
const natsCredentials = struct({
  name: text,
  certificateId: optional(text),
  secrets: list(text),
  /** False if a login failed without being refused, as by a timeout. Its secret may be accepted. */
  isComplete: boolean,
});
export type NatsCredentials = Infer<typeof natsCredentials>;

/** Only admins may call these methods. None of them needs a leader. */
export const processApi = {
  processInfo: method(
    "processInfo",
    struct(target),
    struct({
      version: text,
      nodeVersion: text,
      pid: unsigned(),
      uptimeMs: unsigned(),
      residentBytes: unsigned(),
      logLevel: level,
      wallClockMs: unsigned(),
      certificateExpiresAtMs: optional(unsigned()),
      disks: list(diskSpace),
      /** Why a worker cannot run jobs that expect their files at a mount point, with a hint. */
      mountPointProblem: fieldSince(18, text),
    }),
  ),
  /** Reads the credential files again, and identifies them. Secrets appear as fingerprints. */
  processCredentials: method(
    "processCredentials",
    struct(target),
    struct({
      certificateId: optional(text),
      /** The secrets in the file that are not retired, oldest first. */
      stored: list(text),
      /** The secrets that the process accepts. It signs with the first. */
      accepted: list(text),
      nats: optional(natsCredentials),
    }),
  ),
  /** Returns the effective configuration by dotted key, without secrets. */
  processConfig: method(
    "processConfig",
    struct(target),
    struct({ settings: list(struct({ key: text, json: text, isDefault: boolean })) }),
  ),
  /** Returns JSON log lines; see `LogBuffer.read`. */
  processLogs: method(
    "processLogs",
    struct({ after: optional(text), limit: unsigned(), ...target }),
    struct({ lines: list(text), cursor: text, dropped: unsigned(), level }),
  ),
  /** Changes the log level until the process restarts. */
  setLogLevel: method("setLogLevel", struct({ level, ...target }), struct({})),
  /** Returns the last JSON lines of an audit file. Gateways and mounts have none. */
  auditTail: method(
    "auditTail",
    struct({ category: word("admin", "denied", "files"), limit: unsigned(), ...target }),
    struct({ lines: list(text) }),
  ),
  /** Returns the metrics in Prometheus's text format. */
  processMetrics: method("processMetrics", struct(target), struct({ text })),
} as const;

/** How a gateway or mount describes itself to the masters. */
export const registration = struct({
  kind: word("gateway", "mount"),
  host: text,
  address: text,
  metricsUrl: optional(text),
  /** The endpoint of a gateway's S3 API. */
  s3Url: appended(text),
  /** Whether a mount uses libfuse because the kernel transport is unavailable. */
  isFallback: appended(boolean),
});
export type Registration = Infer<typeof registration>;

/** A diagnostic (`processApi`) request that a master forwards to a gateway or mount. */
export const relayedCall = struct({ id: unsigned(), method: text, body: bytes });
export type RelayedCall = Infer<typeof relayedCall>;

/** The encoded response to a `relayedCall`, or an error message. */
export const relayedResult = struct({
  id: unsigned(),
  body: optional(bytes),
  error: optional(text),
});
export type RelayedResult = Infer<typeof relayedResult>;

/**
 * Long-poll timeout of `pollRelay`, by which gateways and mounts fetch diagnostic requests from a
 * master.
 */
export const relayPollMs = 10_000;
