/**
 * Limits the rows that one client request may read and write. Every master applies a request on its
 * event loop, so a request that is expensive in a way that no handler foresaw would stall them all.
 *
 * The store that commands use enforces the budget, so no handler can forget to.
 *
 * Invariant: the cost depends only on the state and the entry. It counts accesses to logical rows,
 * whether or not they are cached, and no setting changes it, so all masters refuse the same requests.
 */
import type { Schema } from "../../../lib/codec/schema.ts";
import type { KeyValue, ScanRange, StateWriter } from "../../metastore/types.ts";
import { refuse } from "./context.ts";

/** The budget of a request, in row reads. Changing it changes the results of existing logs. */
export const requestBudget = 1_000_000;
/** A written row is also encoded, hashed and flushed. */
export const writeCost = 10;

export const overBudget = {
  code: "TooLarge",
  detail:
    `the request would access more than ${requestBudget} metadata rows; ` +
    "split it, or use shallower paths and fewer hard links",
} as const;

/** Wraps the state for one request. Every access beyond the budget fails with `TooLarge`. */
export class RowBudget implements StateWriter {
  readonly #state: StateWriter;
  #left = requestBudget;

  constructor(state: StateWriter) {
    this.#state = state;
  }

  get isExceeded(): boolean {
    return this.#left < 0;
  }

  get spent(): number {
    return requestBudget - this.#left;
  }

  get(key: string): Uint8Array | undefined {
    this.spend(1);
    return this.#state.get(key);
  }

  read<T>(schema: Schema<T>, key: string): T | undefined {
    this.spend(1);
    return this.#state.read(schema, key);
  }

  scan(range: ScanRange): readonly KeyValue[] {
    const rows = this.#state.scan(range);
    this.spend(1 + rows.length);
    return rows;
  }

  put(key: string, value: Uint8Array): void {
    this.spend(writeCost);
    this.#state.put(key, value);
  }

  write<T>(schema: Schema<T>, key: string, value: T): void {
    this.spend(writeCost);
    this.#state.write(schema, key, value);
  }

  add<T>(schema: Schema<T>, key: string, value: T, isReadSoon?: boolean): void {
    this.spend(writeCost);
    this.#state.add(schema, key, value, isReadSoon);
  }

  delete(key: string): void {
    this.spend(writeCost);
    this.#state.delete(key);
  }

  /** Fails with `TooLarge` if `cost` exceeds what is left, or an earlier access did. */
  spend(cost: number): void {
    this.#left -= cost;
    if (this.#left < 0) refuse(overBudget.code, overBudget.detail);
  }
}
