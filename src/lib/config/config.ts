/**
 * Loads and validates the configuration. Flags override `WEIR_*` environment variables, which
 * override `weir.yaml`. The docstrings in the schema are written for operators.
 *
 * A variable's name is the key's path in upper snake case: `WEIR_WORKER_BLOCK_SIZE_BYTES=1MiB`
 * sets `worker.blockSizeBytes`. Lists and objects are given as JSON.
 *
 * A key marked `@internal` is set only by tests or by Weir itself, and the reference omits it.
 */
import { resolve } from "node:path";
import { parseDocument, YAMLError } from "yaml";
import * as z from "zod";
import { measure } from "./measure.ts";
import { isTextKey, restoreText } from "./text-keys.ts";
import { accessIn } from "./access.ts";
import { oidcSchema } from "./oidc-config.ts";
import { WeirError } from "../errors.ts";
import { minMemoryLimitBytes } from "../memory/limit.ts";
import { redactUri } from "../redact-uri.ts";
import { duration, size } from "../units.ts";
import { bytes, host, milliseconds, port, userId } from "./fields.ts";
import { masterSchema } from "./master-config.ts";
import { workerSchema } from "./worker-config.ts";

const masterAddress = z.strictObject({
  /** Unique name of the master, as passed to `weir master --name`. */
  name: z.string().regex(/^[a-z0-9-]{1,32}$/),
  /** Host name or IP address of the master. */
  host: host.default("127.0.0.1"),
  /** TCP port for requests from clients and workers. */
  rpcPort: port.default(19998),
  /** TCP port for Raft traffic between masters. */
  raftPort: port.default(19200),
});
export type MasterAddress = z.infer<typeof masterAddress>;

export const configSchema = z
  .strictObject({
    /** Name of the cluster. Use the same name on all masters, workers and clients. */
    clusterName: z
      .string()
      .regex(/^[a-z0-9-]{1,32}$/)
      .default("weir"),
    /** Minimum severity of log messages. */
    logLevel: z.enum(["debug", "info", "warn", "error"]).default("info"),
    /**
     * [Memory limit](../operations/sizing.md#memory) of each process, without a worker's tiers. At least
     * 256 MiB. Default: an eighth of the machine's or container's memory, from 512 MiB to 16 GiB.
     */
    memoryLimitBytes: measure(size, minMemoryLimitBytes).optional(),
    /**
     * [Rotation](../operations/monitoring.md#log-files) of the log files of `weir start`, joined
     * hosts and mounts in the background.
     */
    logs: z
      .strictObject({
        /** Size at which a log file is rotated. */
        fileBytes: measure(size, 64 * 1024).prefault("16MiB"),
        /** Number of rotated files to keep for each process. */
        rotatedFiles: z.number().int().min(1).max(1000).default(4),
      })
      .prefault({}),
    /**
     * Addresses of the masters. A new cluster needs 1, 3, 5 or 7, and a majority must be running.
     * Use `weir cluster` to change the members later.
     */
    masters: z
      .array(masterAddress)
      .min(1)
      .max(8)
      .default([masterAddress.parse({ name: "master-1" })]),
    /** Settings for masters, which store and replicate the metadata. */
    master: masterSchema.prefault({}),
    /** Settings for workers, which cache blocks, access the UFS and run lineage jobs. */
    worker: workerSchema.prefault({}),
    /** Settings for gateways, which serve the REST API, the S3 API and the dashboard. */
    gateway: z
      .strictObject({
        /** Address to listen on. The gateway uses plain HTTP on loopback, and TLS elsewhere. */
        host: host.default("127.0.0.1"),
        /** TCP port of the REST API, the dashboard and the gateway's own metrics. */
        port: port.default(19999),
        /**
         * URL that `weir dashboard` and `weir status` show, such as that of a load balancer.
         * Default: the address of a running gateway, with a name from its certificate.
         */
        publicUrl: z.url({ protocol: /^https?$/ }).optional(),
        /** TCP port of the S3 API. */
        s3Port: port.default(19990),
        /** Like `publicUrl`, for the S3 API. Its host name also counts as one of `s3Domains`. */
        s3PublicUrl: z.url({ protocol: /^https?$/ }).optional(),
        /** Domains for virtual-host-style S3 requests, which go to `BUCKET.DOMAIN`. */
        s3Domains: z.array(host).default(["localhost"]),
        /**
         * PEM certificate chain for HTTPS, for example from a CA that browsers trust. Setting it
         * turns on TLS on loopback too. Default: the gateway's cluster certificate.
         */
        certFile: z.string().startsWith("/").optional(),
        /** PEM private key for `certFile`, if it is not in that file. */
        keyFile: z.string().startsWith("/").optional(),
        /**
         * With `security.insecure`, the names by which callers may address the API, besides IP
         * addresses, `localhost` and the host's own name. This prevents DNS rebinding.
         */
        allowedHosts: z.array(host).default([]),
        /**
         * Maximum number of processes, which start under load and end when idle. Default: 1 on up
         * to two cores; otherwise one per core of the CPU limit, if memory allows, and at most 16.
         */
        processes: z.int().min(1).max(256).optional(),
        /** Number of processes that run even when idle, up to `processes`. */
        minProcesses: z.int().min(1).max(256).default(1),
        /**
         * Maximum number of distinct user tokens that a process serves at once. It keeps separate
         * connections and caches for each.
         */
        maxClients: z.int().min(1).max(4096).default(256),
        /**
         * Maximum number of open requests per user. Further ones get 429 or `SlowDown`. This limits
         * buffer memory.
         */
        maxRequestsPerUser: z.int().min(1).max(2048).default(512),
        /** Time without progress after which an upload or download is aborted. */
        idleTimeoutMs: milliseconds.prefault("5min"),
        /** How long a stopping gateway waits for running requests. */
        shutdownTimeoutMs: milliseconds.prefault("5s"),
      })
      .prefault({}),
    /**
     * The `/metrics`, `/livez` and `/readyz` endpoints. If its port is 0 or taken, a process uses a
     * free one, which `weir status --json` shows. Gateways use `gateway.host` and `gateway.port`.
     */
    metrics: z
      .strictObject({
        /** Whether to measure and serve metrics. Health checks are always served. */
        enabled: z.boolean().default(true),
        /** Address to listen on. Clients on other hosts must use TLS. */
        host: host.default("127.0.0.1"),
        /** TCP port on a master. */
        masterPort: port.default(19300),
        /** TCP port on a worker. */
        workerPort: port.default(19310),
        /** TCP port on a FUSE mount. */
        mountPort: port.default(19320),
        /** File with the bearer token for `/metrics`. Without it, only loopback may scrape. */
        tokenFile: z.string().startsWith("/").optional(),
      })
      .prefault({}),
    /** Settings for the SDK, the CLI and FUSE mounts. */
    client: z
      .strictObject({
        /** Timeout of one operation, including retries. An outage extends it. */
        operationTimeoutMs: milliseconds.prefault("30s"),
        /**
         * How long a call waits while the leader, NATS or a worker that it needs does not respond.
         * If only `operationTimeoutMs` is set, that value applies here too.
         */
        outageTimeoutMs: milliseconds.prefault("5min"),
        /**
         * Write type for new files, unless the caller or a path policy sets one. `MUST_CACHE` only
         * caches, `ASYNC_THROUGH` persists in the background, `CACHE_THROUGH` persists before close
         * returns, and `THROUGH` does so without keeping the data cached.
         */
        writeType: z
          .enum(["MUST_CACHE", "ASYNC_THROUGH", "CACHE_THROUGH", "THROUGH"])
          .default("ASYNC_THROUGH"),
        /**
         * Default read type. `CACHE` caches the data on a worker, `CACHE_PROMOTE` also moves it to
         * the fastest tier, and `NO_CACHE` caches nothing.
         */
        readType: z.enum(["CACHE", "CACHE_PROMOTE", "NO_CACHE"]).default("CACHE"),
        /** Number of replicas of unpersisted data, if there are enough workers. */
        writeReplicas: z.number().int().min(1).max(8).default(2),
        /**
         * If fewer than `writeReplicas` replicas can be written, fsync and close wait and then time
         * out, instead of succeeding.
         */
        strictWriteReplicas: z.boolean().default(false),
        /**
         * Lets close return while the data is only in the workers' memory. A power loss before
         * write-back then destroys files that were closed but not fsynced.
         */
        riskPowerLoss: z.boolean().default(false),
        /**
         * Selects workers for writes. `local` prefers a co-located worker, `space` the most free
         * space, `hash` a capacity-weighted hash of the file, and `round-robin` rotates. Additional
         * replicas go to other machines if possible.
         */
        placement: z.enum(["local", "space", "hash", "round-robin"]).default("local"),
        /** The zone to read in, with `worker.cachePerZone`. Default: that of a local worker. */
        zone: z.string().optional(),
        /** In a container, the `worker.machine` of the worker on this machine. Default: the host name. */
        machine: host.optional(),
        /** Reads and writes a co-located worker's block files directly. */
        shortCircuit: z.boolean().default(true),
        /**
         * Looks for co-located workers in other containers, instead of at their tier paths, and
         * only reads their files. Requires root in the host's PID namespace, a secure cluster and
         * `worker.containerReads`.
         */
        containerReads: z.boolean().default(false),
        /** Masters that serve metadata reads. `any` spreads load and is equally consistent. */
        reads: z.enum(["leader", "any"]).default("any"),
        /** Whether reads update access times, as with the mount(8) options of these names. */
        atime: z.enum(["relatime", "noatime"]).default("relatime"),
        /** Whether listings update the access times of directories too. */
        directoryAtime: z.boolean().default(true),
        /**
         * Maximum number of names, and of inodes, in the client's metadata cache. A FUSE mount also
         * caches listings of leased directories, with up to four times this many entries. Default:
         * 100,000, or less under a memory limit below 2.5 GiB.
         */
        cacheEntries: z.number().int().min(1000).max(5_000_000).optional(),
        /**
         * Maximum number of threads that transfer large reads and writes. They start on demand; 0 turns
         * them off. Default: none with up to two cores, and otherwise half of the CPU limit, as far as
         * the memory limit allows.
         */
        dataThreads: z.number().int().min(0).max(64).optional(),
        /** Total memory for read-ahead and prefetched files. Default: about a quarter of the memory limit. */
        readAheadBytes: measure(size, 64 * 1024).optional(),
        /**
         * Total size of the files that a client has prefetched and not yet read; 0 turns
         * prefetching off. At most `readAheadBytes` of them are in the mount's own memory.
         */
        prefetchBytes: measure(size, 0).prefault("1GiB"),
      })
      .prefault({}),
    /** Authentication and access control. */
    security: z
      .strictObject({
        /** Turns off TLS and authentication. Anyone who can reach a port then has full access. */
        insecure: z.boolean().default(false),
        /** Directory with `ca.crt`, this process's `ROLE.pem` and, on servers, `secret`. */
        certsDir: z.string().startsWith("/").default("/etc/weir/certs"),
        /** PEM file of the trusted CAs. Default: `ca.crt` in `certsDir`. */
        caFile: z.string().startsWith("/").optional(),
        /** PEM certificate of this process. Default: `ROLE.pem` in `certsDir`. */
        certFile: z.string().startsWith("/").optional(),
        /** PEM private key, if it is not in the certificate's file. */
        keyFile: z.string().startsWith("/").optional(),
        /** A user's token, usually given as `WEIR_TOKEN`. Clients prefer it to a certificate. */
        token: z.string().min(1).optional(),
        /** File that holds a user's token. A running client picks up a replacement. */
        tokenFile: z.string().startsWith("/").optional(),
        /** File with the secret of masters and workers. Default: `secret` in `certsDir`. */
        secretFile: z.string().startsWith("/").optional(),
        /** The audit log of masters and workers, which records administration and denials. */
        audit: z
          .strictObject({
            /** Whether to write the audit log. */
            enabled: z.boolean().default(true),
            /**
             * Directory in which each server has its own subdirectory. By default the log is in
             * `master.dataDir`, or in a worker's first disk tier.
             */
            directory: z.string().startsWith("/").optional(),
            /** Also records every file operation that reaches a master. */
            fileOperations: z.boolean().default(false),
            /** Size at which a log file is rotated. */
            fileBytes: bytes.prefault("16MiB"),
            /** Number of rotated files to keep for each kind of record. */
            rotatedFiles: z.number().int().min(1).max(1000).default(4),
          })
          .prefault({}),
        /** [Single sign-on](../guides/single-sign-on.md). Use the same values on all masters. */
        oidc: oidcSchema.prefault({}),
        /**
         * How long a client that is writing keeps its session and locks after its token has lapsed,
         * while it waits for a new one. 0 fails its writes instead.
         */
        lapseGraceMs: measure(duration, 0).prefault("3d"),
        /** Lifetime of the certificates of joined hosts, which renew them after half of it. */
        hostCertificateLifetimeMs: measure(duration, 10_000, 315_360_000_000).prefault("365d"),
        /** Lifetime of block access tokens. Server clocks must differ by less than half of it. */
        blockTokenLifetimeMs: measure(duration, 1000).prefault("5min"),
        /**
         * Uids that bypass file permissions on trusted mounts, that is, mounts that authenticate
         * with a certificate and report each caller's uid. They get no admin rights.
         */
        superusers: z.array(userId).default([0]),
        /** Gid of a group whose members are superusers on trusted mounts. */
        supergroup: userId.optional(),
        /**
         * Source of group memberships on trusted mounts: the client, the master's /etc/group
         * (`system`), or `staticGroups` (`static`).
         */
        groupMapping: z.enum(["client", "system", "static"]).default("client"),
        /** Maps each uid to its gids, with the primary group first. */
        staticGroups: z.record(z.string().regex(/^\d{1,10}$/), z.array(userId).min(1)).default({}),
        /**
         * Which callers on trusted mounts are mapped to the anonymous user, as in NFS: nobody
         * (`none`), uid 0 (`root`), or everyone except superusers (`all`).
         */
        squash: z.enum(["none", "root", "all"]).default("none"),
        /** Uid of the anonymous user. */
        anonymousUid: userId.default(65_534),
        /** Gid of the anonymous user. */
        anonymousGid: userId.default(65_534),
      })
      .prefault({}),
    /** Settings for FUSE mounts. */
    fuse: z
      .strictObject({
        /** Empty directory to mount on. It is created if missing. */
        mountPoint: z.string().startsWith("/").default("/mnt/weir"),
        /**
         * `kernel` uses /dev/fuse directly, and requires root or fusermount. `native` uses
         * libfuse 2. `auto` is `kernel`, and falls back to `native` only with `locks: mount`.
         */
        transport: z.enum(["auto", "kernel", "native"]).default("auto"),
        /** Lets users other than the one who mounted access the mount. */
        allowOther: z.boolean().default(false),
        /** Mounts read-only. */
        readOnly: z.boolean().default(false),
        /**
         * How long the kernel caches file names and directory attributes. It caches other names and
         * file attributes only under a lease, for at most a second. 0 is the strict setting.
         */
        kernelCacheMs: measure(duration, 0, 3_600_000).prefault("1s"),
        /**
         * Scope of flock and fcntl locks: all mounts (`cluster`), or only this one (`mount`), which
         * is faster. The native transport always uses `mount`.
         */
        locks: z.enum(["cluster", "mount"]).default("cluster"),
        /**
         * Lets the kernel read locally cached files directly (requires root and Linux 6.9). `auto`
         * covers only read-only UFS mounts and immutable paths. `always` covers all files, but an
         * open reader then misses later writes.
         */
        passthrough: z.enum(["auto", "always", "off"]).default("auto"),
        /** Weir directory to use as the mount's root. Nothing outside it is reachable. */
        subdirectory: z.string().startsWith("/").default("/"),
        /** Stays on the current generation of the data set at `subdirectory`, whatever is synced later. */
        keepGeneration: z.boolean().default(false),
        /** With `keepGeneration`: a file that records the generation, so that the next mount shows it too. */
        generationFile: z.string().startsWith("/").optional(),
        /** Shows this uid as the owner of all files, and runs all calls as this user. */
        uid: userId.optional(),
        /** Shows this gid as the group of all files, and runs all calls with this group. */
        gid: userId.optional(),
        /** Treats root as `security.anonymousUid` on this mount, as in exports(5). */
        rootSquash: z.boolean().default(false),
        /**
         * Lets every local user who can reach the mount point act as the user of the mount's token.
         * Requires the `kernel` transport.
         */
        allSquash: z.boolean().default(false),
        /**
         * Allows id-mapped bind mounts, which pods with `hostUsers: false` need. Requires
         * `allSquash` and Linux 6.12. Files appear to belong to `uid` and `gid`, or else to root.
         */
        idmap: z.boolean().default(false),
        /**
         * Lets close, mkdir, rename and unlink return before they are committed. A crash of the
         * mount loses the newest changes that were not synced.
         */
        deferCommits: z.boolean().default(false),
        /**
         * Lets the mount cache directories under leases from the masters, so that most calls on
         * small files need no request to a master.
         */
        leases: z.boolean().default(true),
        /** Forbids executing programs from the mount. */
        noExec: z.boolean().default(false),
        /** Forbids following symbolic links in paths. They can still be read. */
        noSymfollow: z.boolean().default(false),
        /** Syncs every write, as with `O_SYNC`. Implies `dirSync`. */
        sync: z.boolean().default(false),
        /** Commits every change of a directory before it returns, even with `deferCommits`. */
        dirSync: z.boolean().default(false),
        /** @internal Source name shown by df(1) and mount(8). */
        source: z.string().min(1).default("weir"),
      })
      .prefault({}),
  })
  .check((context) => {
    const { masters, master, worker, gateway, security } = context.value;
    const addIssue = (path: (string | number)[], input: unknown, message: string) => {
      context.issues.push({ code: "custom", path, input, message });
    };
    if (new Set(masters.map((each) => each.name)).size !== masters.length) {
      addIssue(["masters"], masters.map((each) => each.name).join(", "), "expected unique names");
    }
    for (const key of ["workerSuspectMs", "workerTimeoutMs"] as const) {
      if (master[key] >= 2 * worker.heartbeatMs) continue;
      addIssue(
        ["master", key],
        master[key],
        `expected at least two heartbeat intervals (${String(2 * worker.heartbeatMs)} ms)`,
      );
    }
    // These keys would have no effect.
    if (gateway.keyFile !== undefined && gateway.certFile === undefined) {
      addIssue(["gateway", "keyFile"], gateway.keyFile, "expected gateway.certFile too");
    }
    if (Object.keys(security.staticGroups).length > 0 && security.groupMapping !== "static") {
      const message = "expected static, because security.staticGroups is set";
      addIssue(["security", "groupMapping"], security.groupMapping, message);
    }
    if (worker.engine !== undefined && (worker.jobGpus?.length ?? 0) > 0) {
      const message = "expected none with worker.engine, which assigns the GPUs";
      addIssue(["worker", "jobGpus"], worker.jobGpus, message);
    }
    if (worker.engine !== undefined && worker.jobUser !== undefined && !worker.jobNetwork) {
      addIssue(
        ["worker", "jobNetwork"],
        false,
        "expected true with worker.engine: the engine controls network and file access, so this key and worker.jobPaths cannot be enforced",
      );
    }
  });

export type Config = z.infer<typeof configSchema>;
export type SecurityConfig = Config["security"];

/** Sources of a configuration; later ones override earlier ones. */
export interface ConfigSources {
  /** Text of weir.yaml and its path for messages. */
  readonly file?: { readonly path: string; readonly text: string } | undefined;
  /** What errors call these sources. The default is the file's path. */
  readonly name?: string;
  /** The process environment. */
  readonly environment?: Readonly<Record<string, string | undefined>> | undefined;
  /** Flags as `path.of.key` → value. */
  readonly flags?: Readonly<Record<string, unknown>> | undefined;
}

/**
 * Merges the sources and returns the validated configuration.
 * @throws WeirError `ConfigInvalid`, with one line per invalid key
 */
export function loadConfig(sources: ConfigSources): Config {
  const access = sources.file && accessIn(sources.file);
  const raw = parseConfigFile(sources.file);
  if (access !== undefined) {
    const path = resolve(sources.file!.path);
    delete raw["access"];
    setKey(raw, ["security", "caFile"], path);
    if (access.token !== undefined) setKey(raw, ["security", "tokenFile"], path);
  }
  applyVariables(raw, sources.environment ?? {});
  for (const [path, value] of Object.entries(sources.flags ?? {})) {
    if (value !== undefined) setKey(raw, path.split("."), value);
  }
  const parsed = configSchema.safeParse(raw, { reportInput: true });
  if (parsed.success) {
    const { client } = raw as { client?: Partial<Config["client"]> };
    // A user who has chosen a timeout for operations expects it to hold during an outage too.
    if (client?.outageTimeoutMs === undefined && client?.operationTimeoutMs !== undefined) {
      parsed.data.client.outageTimeoutMs = parsed.data.client.operationTimeoutMs;
    }
    return parsed.data;
  }
  const lines = parsed.error.issues.map((issue) => {
    const key = issue.path.join(".").replace(/([:=\s]).*/s, "$1…") || "(top level)";
    if (issue.code === "unrecognized_keys") {
      // After a typo such as `token=abc`, YAML treats the value as part of the key. Cut it off,
      // because it may be a secret.
      const name = issue.keys[0]!.replace(/([:=\s]).*/s, "$1…");
      return `  "${[...issue.path, name].join(".")}" is not a configuration key`;
    }
    return `  "${key}" is ${shownInput(issue)}: ${issue.message}`;
  });
  const source = sources.file === undefined ? "the configuration" : `"${sources.file.path}"`;
  throw new WeirError(
    "ConfigInvalid",
    `Cannot use ${sources.name ?? source}:\n${lines.join("\n")}`,
  );
}

/** Overrides the values of a parsed file with those of the `WEIR_*` variables. */
export function applyVariables(
  raw: Record<string, unknown>,
  environment: NonNullable<ConfigSources["environment"]>,
): void {
  for (const [variable, value] of Object.entries(environment)) {
    if (!variable.startsWith("WEIR_") || value === undefined) continue;
    const path = keyOfVariable.get(variable);
    if (path !== undefined)
      setKey(raw, path, isTextKey(configSchema, path) ? value : parseScalar(value));
  }
}

export function isConfigVariable(name: string): boolean {
  return keyOfVariable.has(name);
}

/** Formats an invalid value for a message, unless it may be or contain a secret. */
function shownInput(issue: z.core.$ZodIssue): string {
  const { input, path } = issue;
  const isSecret = path.some((key) =>
    /^(token|password|clientSecret|rootOptions|url)$/.test(String(key)),
  );
  const isSection = issue.code === "invalid_type" && /object|array|record/.test(issue.expected);
  if (isSecret || isSection || (typeof input === "object" && input !== null)) return "invalid";
  return JSON.stringify(typeof input === "string" ? redactUri(input) : input);
}

/** Parses the YAML without validating its keys. @throws WeirError `ConfigInvalid` */
export function parseConfigFile(file: ConfigSources["file"]): Record<string, unknown> {
  const value = file && parseSetting(file, []);
  if (file === undefined || value === null) return {};
  if (typeof value === "object" && !Array.isArray(value)) return value as Record<string, unknown>;
  throw new WeirError(
    "ConfigInvalid",
    `Cannot use "${file.path}": expected keys and values at the top level`,
  );
}

/** Parses YAML as the value of the configuration key `key`. @throws WeirError `ConfigInvalid` */
export function parseSetting(
  source: NonNullable<ConfigSources["file"]>,
  key: readonly string[],
): unknown {
  try {
    const document = parseDocument(source.text, { logLevel: "error" });
    const [error] = [...document.errors, ...document.warnings];
    if (error !== undefined) throw error;
    restoreText(configSchema, document.contents, key);
    return document.toJS();
  } catch (cause) {
    // The parser's messages quote the file, which may hold secrets. Use only code and position.
    const { code, linePos } = cause instanceof YAMLError ? cause : { code: "BAD_ALIAS" };
    const where = linePos ? ` at line ${linePos[0].line}, column ${linePos[0].col}` : "";
    const reason = code.toLowerCase().replaceAll("_", " ") + where;
    throw new WeirError("ConfigInvalid", `Cannot read "${source.path}" as YAML: ${reason}`);
  }
}

function setKey(target: Record<string, unknown>, path: readonly string[], value: unknown): void {
  let at = target;
  for (const part of path.slice(0, -1)) {
    const below = at[part];
    if (typeof below !== "object" || below === null) at[part] = {};
    at = at[part] as Record<string, unknown>;
  }
  at[path[path.length - 1]!] = value;
}

function parseScalar(value: string): unknown {
  try {
    return JSON.parse(value) as unknown;
  } catch {
    return value;
  }
}

/** WEIR_WORKER_BLOCK_SIZE_BYTES → ["worker", "blockSizeBytes"], for every key of the schema. */
const keyOfVariable = new Map(variablesOf(configSchema, [])).set("WEIR_TOKEN", [
  "security",
  "token",
]);

/**
 * Returns the `WEIR_*` environment variables that are probably typos: they start with the name of a
 * configuration section, but match none of its keys.
 */
export function misspelledVariables(names: readonly string[]): string[] {
  const sectionOf = (name: string) => name.split("_", 2).join("_");
  return names.filter((name) => !keyOfVariable.has(name) && keyOfVariable.has(sectionOf(name)));
}

function* variablesOf(
  schema: z.ZodObject,
  path: readonly string[],
): Generator<[string, readonly string[]]> {
  for (const [key, field] of Object.entries<unknown>(schema.shape)) {
    const here = [...path, key];
    yield [`WEIR_${here.join("_").replace(/[A-Z]/g, "_$&").toUpperCase()}`, here];
    const section = field instanceof z.ZodPrefault ? field.unwrap() : undefined;
    if (section instanceof z.ZodObject) yield* variablesOf(section, here);
  }
}

/** @throws WeirError `ConfigInvalid`, saying what `verb` cannot do, if there is no such master */
export function masterNamed({ masters }: Config, name: string, verb: string) {
  const found = masters.find((master) => master.name === name);
  if (found !== undefined) return found;
  const reason = `the configuration names ${masters.map((master) => master.name).join(", ")}`;
  throw new WeirError("ConfigInvalid", `Cannot ${verb} master "${name}": ${reason}`);
}
