/**
 * Immutable session table rows, so that simulated states can be saved and restored without copying.
 */
import assert from "node:assert/strict";
import type { Position, SessionId } from "../../src/lib/ids.ts";
import type { Schema } from "../../src/lib/codec/schema.ts";
import { sessionKey } from "../../src/master/state/core/keys.ts";
import { session } from "../../src/master/state/core/records/sessions.ts";
import { admit, cacheResponse } from "../../src/master/state/sessions/session-table.ts";
import type { StateWriter } from "../../src/master/metastore/types.ts";
import type { Request } from "../../src/rpc/protocol/commands.ts";

export type Rows = ReadonlyMap<string, unknown>;

/** Every simulated cluster starts with sessions 1 to this number. */
export const sessionCount = 4;

/** Whether a request was executed, replayed or rejected. */
export type Served = ReturnType<typeof admit>["kind"];

/** Passes a request to the real session table. `position` is the index of its first execution. */
export function serve(
  rows: Rows,
  request: Pick<Request, "session" | "sequence" | "acknowledgedBelow">,
  place: Position,
  remembers: boolean,
): { readonly rows: Rows; readonly kind: Served; readonly position: Position } {
  const state = new ChangedRows(rows);
  const clientRequest: Request = { ...request, atomic: false, commands: [], caller: "superuser" };
  const admission = admit(state, clientRequest, 0);
  if (admission.kind === "execute" && remembers) {
    cacheResponse(state, clientRequest, { position: place, results: [] });
  }
  const position = admission.kind === "replay" ? admission.position : place;
  return { rows: state.rows, kind: admission.kind, position };
}

/** A copy-on-write target for the session table. */
class ChangedRows implements StateWriter {
  rows: Rows;
  #copy: Map<string, unknown> | undefined;

  constructor(rows: Rows) {
    this.rows = rows;
  }

  read<T>(_schema: Schema<T>, key: string): T | undefined {
    return this.rows.get(key) as T | undefined;
  }

  write<T>(_schema: Schema<T>, key: string, value: T): void {
    this.#changed().set(key, value);
  }

  add<T>(schema: Schema<T>, key: string, value: T): void {
    assert(!this.rows.has(key), `"${key}" is there already`);
    this.write(schema, key, value);
  }

  delete(key: string): void {
    if (this.rows.has(key)) this.#changed().delete(key);
  }

  get(): never {
    throw new Error("The session table reads records only");
  }

  put(): never {
    throw new Error("The session table writes records only");
  }

  scan(): never {
    throw new Error("The session table scans nothing");
  }

  #changed(): Map<string, unknown> {
    this.#copy ??= new Map(this.rows);
    this.rows = this.#copy;
    return this.#copy;
  }
}

function openSessions(): Rows {
  const state = new ChangedRows(new Map());
  for (let id = 1; id <= sessionCount; id++) {
    state.write(session, sessionKey(id as SessionId), {
      clientName: `client ${id}`,
      timeoutMs: 10_000,
      expiresAtMs: 10_000,
      prunedBelow: 0,
      closing: false,
      executedBelow: 0,
    });
  }
  return state.rows;
}

export const openedRows = openSessions();
