/**
 * The audit log: one JSON object per line, in the files admin.log, denied.log and files.log.
 *
 * Invariants
 * 1. Each file is buffered and rotated separately, so a flood never displaces another category.
 * 2. Denials are rate limited per source. Omitted records are counted in a `dropped` record.
 * 3. Recording never throws and never waits for the disk.
 */
import { createReadStream } from "node:fs";
import { appendFile, lstat, mkdir } from "node:fs/promises";
import { dirname, join } from "node:path";
import { text as readText } from "node:stream/consumers";
import type { SecurityConfig } from "../lib/config/config.ts";
import { WeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";
import { rotateByRename } from "../lib/logs/rotation.ts";
import { ignoring } from "../lib/os/file-io.ts";
import type { Principal } from "./principal.ts";
import { printableJson } from "../lib/printable.ts";

export type AuditCategory = "admin" | "denied" | "files";
type Settings = SecurityConfig["audit"];

export interface AuditEvent {
  /** Undefined if the peer is not authenticated. */
  readonly principal?: Principal | undefined;
  /** `host:port`, or a description of the peer if its address is unknown. */
  readonly peer: string;
  readonly operation: string;
  /** "ok" or an error code. */
  readonly result: string;
  /** Returns more fields, which must hold no secrets. Called only if the event is recorded. */
  readonly details?: () => object;
}

const denialWindowMs = 60_000;
const maxDenialsPerSource = 600;
const maxSources = 1000;
const maxBufferedLength = 4 * 1024 ** 2;
/**
 * Strings and lists in a record are truncated to these lengths, because they may come from an
 * untrusted client.
 */
const maxTextLength = 1024;
const maxListLength = 16;
const maxTailBytes = 512 * 1024;

export function isDenial(code: string): boolean {
  return code === "Unauthenticated" || code === "PermissionDenied" || code === "NotPermitted";
}

export class AuditLog {
  readonly hasFileOperations: boolean;
  readonly #logger: Logger;
  readonly #files: Record<AuditCategory, RotatingFile> | undefined;
  /**
   * Number of denied requests per user or host in the current minute, used to limit their logging.
   */
  readonly #denials = new Map<string, number>();
  #window: NodeJS.Timeout | undefined;

  /** `server.directory` holds the log unless the settings name another directory. */
  constructor(settings: Settings, server: { name: string; directory: string }, logger: Logger) {
    const directory =
      settings.directory === undefined
        ? join(server.directory, "audit")
        : join(settings.directory, server.name);
    const open = (name: string) =>
      new RotatingFile(join(directory, `${name}.log`), settings, logger);
    this.#files = settings.enabled
      ? { admin: open("admin"), denied: open("denied"), files: open("files") }
      : undefined;
    this.hasFileOperations = settings.fileOperations;
    this.#logger = logger;
  }

  /** The error code of a file whose last write failed, if there is one. */
  get failure(): string | undefined {
    return Object.values(this.#files ?? {}).find(({ failure }) => failure !== undefined)?.failure;
  }

  record(category: AuditCategory, event: AuditEvent): void {
    if (this.#files === undefined || (category === "denied" && !this.#admitsDenial(event))) return;
    const { principal, peer, operation, result } = event;
    const token = principal?.kind === "token" ? principal.tokenId : undefined;
    const fields = { principal: principal?.name ?? null, role: principal?.role, tokenId: token };
    let details: object | undefined;
    try {
      details = event.details?.();
    } catch (err) {
      this.#logger.warn({ err }, "an audit record lacks its details");
    }
    this.#files[category].append({ ...fields, peer, operation, result, ...details });
  }

  /** Records the outcome of a call if it is a denial. */
  recordIfDenied(event: Omit<AuditEvent, "result">, outcome: unknown): void {
    if (!(outcome instanceof WeirError) || !isDenial(outcome.code)) return;
    this.record("denied", { ...event, result: outcome.code });
  }

  /** Returns up to `limit` of the newest lines on disk, oldest first. Some may be incomplete. */
  async tail(category: AuditCategory, limit: number): Promise<string[]> {
    const lines = (await this.#files?.[category].tail()) ?? [];
    return lines.slice(Math.max(0, lines.length - limit));
  }

  /** Writes the buffered records. */
  async close(): Promise<void> {
    this.#endWindow();
    for (const file of Object.values(this.#files ?? {})) await file.writing;
  }

  #admitsDenial({ principal, peer }: AuditEvent): boolean {
    const own = principal ? `${principal.role} ${principal.name}` : peer.replace(/:\d+$/, "");
    const source = this.#denials.size < maxSources || this.#denials.has(own) ? own : "others";
    const count = (this.#denials.get(source) ?? 0) + 1;
    this.#denials.set(source, count);
    this.#window ??= setTimeout(() => this.#endWindow(), denialWindowMs).unref();
    return count <= maxDenialsPerSource;
  }

  #endWindow(): void {
    clearTimeout(this.#window);
    this.#window = undefined;
    for (const [source, count] of this.#denials) {
      const dropped = count - maxDenialsPerSource;
      if (dropped > 0) this.#files?.denied.append({ source, dropped });
    }
    this.#denials.clear();
  }
}

function lineOf(fields: object): string {
  const bounded = (_key: string, value: unknown) => {
    if (typeof value === "string" && value.length > maxTextLength) {
      return `${value.slice(0, maxTextLength)}…`;
    }
    const isLong = Array.isArray(value) && value.length > maxListLength;
    return isLong ? [...(value as unknown[]).slice(0, maxListLength), "…"] : value;
  };
  return `${printableJson(JSON.stringify({ time: new Date().toISOString(), ...fields }, bounded))}\n`;
}

class RotatingFile {
  /** Resolves when the buffer is empty. */
  writing: Promise<void> | undefined;
  /** The error code of the last write, if that failed. */
  failure: string | undefined;
  readonly #path: string;
  readonly #settings: Settings;
  readonly #logger: Logger;
  #buffer = "";
  #dropped = 0;

  constructor(path: string, settings: Settings, logger: Logger) {
    this.#path = path;
    this.#settings = settings;
    this.#logger = logger;
  }

  append(fields: object): void {
    if (this.#buffer.length < maxBufferedLength) this.#buffer += lineOf(fields);
    else this.#dropped++;
    this.writing ??= this.#drain();
  }

  /** Returns the lines in the last `maxTailBytes` of the log, including the latest rotated file. */
  async tail(): Promise<string[]> {
    let [lines, leftBytes] = ["", maxTailBytes];
    for (const path of [this.#path, `${this.#path}.1`]) {
      const size = (await ignoring(lstat(path), "ENOENT"))?.size ?? 0;
      const length = Math.min(size, leftBytes);
      if (length === 0) continue;
      const stream = createReadStream(path, { start: size - length, end: size - 1 });
      lines = `${(await ignoring(readText(stream), "ENOENT")) ?? ""}\n${lines}`;
      leftBytes -= length;
    }
    return lines.split("\n").filter((line) => line !== "");
  }

  async #drain(): Promise<void> {
    while (this.#buffer !== "") {
      const [lines, dropped] = [this.#buffer, this.#dropped];
      this.#buffer = "";
      try {
        // A failed write may have left an incomplete line, so start the next record on a new line.
        const start = this.failure === undefined ? "" : "\n";
        await this.#write(start + lines + (dropped === 0 ? "" : lineOf({ dropped })));
        this.#dropped -= dropped;
        this.failure = undefined;
      } catch (err) {
        if (this.failure === undefined) this.#logger.error({ err }, "cannot write the audit log");
        this.failure = (err as NodeJS.ErrnoException).code ?? "an error";
        this.#dropped += lines.split("\n").length - 1;
      }
    }
    this.writing = undefined;
  }

  async #write(text: string): Promise<void> {
    const [path, directory] = [this.#path, dirname(this.#path)];
    await mkdir(directory, { recursive: true, mode: 0o700 });
    if ((await lstat(directory)).uid !== process.geteuid?.()) {
      throw new WeirError("PermissionDenied", `Cannot use "${directory}": another user owns it`);
    }
    const size = (await ignoring(lstat(path), "ENOENT"))?.size ?? 0;
    if (size > 0 && size + Buffer.byteLength(text) > this.#settings.fileBytes) {
      await rotateByRename(path, this.#settings.rotatedFiles);
    }
    await appendFile(path, text, { mode: 0o600 });
  }
}
