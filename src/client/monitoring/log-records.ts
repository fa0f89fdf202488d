/** Parses the JSON lines of process logs and audit logs. */
import type { LogLevel } from "../../lib/log-buffer.ts";

export interface LogRecord {
  /** The timestamp in ISO 8601 format. */
  readonly time: string;
  readonly level: LogLevel;
  readonly message: string;
  readonly fields: Record<string, unknown>;
}

/** An audit record (docs/security.md), with the id of the server that wrote it. */
export interface AuditRecord {
  readonly process: string;
  readonly time: string;
  readonly [field: string]: unknown;
}

const pinoLevels = new Map<unknown, LogLevel>([
  [20, "debug"],
  [30, "info"],
  [40, "warn"],
]);

export function logRecordOf(line: string): LogRecord {
  const { time, level, msg, ...fields } = fieldsOf(line);
  // Omit `component` and `pid`, which are the same on every line that a process logs.
  delete fields["component"];
  delete fields["pid"];
  return {
    time: typeof time === "string" ? time : "",
    level: pinoLevels.get(level) ?? "error",
    message: typeof msg === "string" ? msg : line,
    fields,
  };
}

/** Parses audit log lines, skipping any that a crash or a full disk left incomplete. */
export function auditRecordsOf(process: string, lines: readonly string[]): AuditRecord[] {
  return lines.flatMap((line) => {
    const { time, ...fields } = fieldsOf(line);
    return typeof time === "string" ? [{ time, ...fields, process }] : [];
  });
}

function fieldsOf(line: string): Record<string, unknown> {
  try {
    return { ...(JSON.parse(line) as object) };
  } catch {
    return {};
  }
}
