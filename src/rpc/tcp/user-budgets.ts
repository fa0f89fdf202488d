/**
 * Limits the connections and memory that each user with a token takes on one server. Holders of
 * certificates are exempt, so users cannot lock out workers, mounts or the administrator.
 */
import { countValues } from "../../lib/codec/msgpack-limits.ts";
import { WeirError } from "../../lib/errors.ts";
import { Overloaded } from "../../lib/fair-queue.ts";
import type { FrameConnection } from "./connection.ts";
import { type Body, maxUntrustedValues } from "./wire.ts";

export const maxConnectionsPerUser = 4096;
const maxConnectionsOfAllUsers = 16_384;
/**
 * The memory limit per user. Two totals are each limited to this amount: the user's running calls,
 * and the buffers for partly received requests and unsent responses.
 */
const maxBytes = 64 * 1024 * 1024;
/** Extra memory for control calls, such as keep-alives, which must get through a user's own flood. */
const controlBytes = 4 * 1024 * 1024;
/** Estimated heap sizes of a running call and of one decoded value. */
const callBytes = 2048;
const valueBytes = 64;

export class UserBudgets {
  /**
   * Each user's budget. Entries are never removed, because a handler can still hold memory after
   * its connection has closed. The map stays small, since only admins can add users.
   */
  readonly #byUser = new Map<string, UserBudget>();
  #connections = 0;

  /**
   * Registers a user's connection and returns the user's memory budget. Call `leave` on close.
   * @throws WeirError `Busy` if there are too many connections
   */
  join(user: string, connection: FrameConnection): UserBudget {
    const budget = this.#byUser.get(user) ?? new UserBudget();
    this.#byUser.set(user, budget);
    const { size } = budget.buffered;
    if (size >= maxConnectionsPerUser || this.#connections >= maxConnectionsOfAllUsers) {
      throw new WeirError(
        "Busy",
        `Cannot accept another connection: "${user}" has ${size} open, and all users together have ` +
          `${this.#connections}. Hint: close idle clients, or share a mount`,
      );
    }
    budget.buffered.set(connection, 0);
    this.#connections++;
    return budget;
  }

  leave(budget: UserBudget, connection: FrameConnection): void {
    budget.noteBuffered(connection, 0);
    budget.buffered.delete(connection);
    this.#connections--;
  }
}

export class UserBudget {
  /** The last known buffer size of each connection. It may have drained since. */
  readonly buffered = new Map<FrameConnection, number>();
  #bufferedBytes = 0;
  #runningBytes = 0;

  /**
   * Reserves memory for a call before it is decoded, and returns the amount to `release`.
   * @throws WeirError `Busy`, `TooLarge` or `ProtocolError`
   */
  reserve(method: string, body: Body, isControl = false): number {
    const values = valuesIn(method, body);
    if (values > maxUntrustedValues) {
      const reason = `the request has ${values} values, expected at most ${maxUntrustedValues}`;
      throw new WeirError("TooLarge", `Cannot call "${method}": ${reason}`);
    }
    const bytes = callBytes + body.length + values * valueBytes;
    if (this.#runningBytes + bytes > maxBytes + (isControl ? controlBytes : 0)) {
      throw new Overloaded(`Cannot call "${method}": this user has too many calls running`);
    }
    this.#runningBytes += bytes;
    return bytes;
  }

  release(bytes: number): void {
    this.#runningBytes -= bytes;
  }

  noteBuffered(connection: FrameConnection, bytes = connection.bufferedBytes): void {
    this.#bufferedBytes += bytes - this.buffered.get(connection)!;
    this.buffered.set(connection, bytes);
  }

  /**
   * Called when a connection's buffers have grown. If the user is now over the memory limit, closes
   * the user's connection with the largest buffers.
   */
  limitBuffers(grown: FrameConnection): void {
    this.noteBuffered(grown);
    if (this.#bufferedBytes <= maxBytes) return;
    let largest = grown;
    for (const connection of this.buffered.keys()) {
      this.noteBuffered(connection);
      if (connection.bufferedBytes > largest.bufferedBytes) largest = connection;
    }
    if (this.#bufferedBytes <= maxBytes) return;
    largest.close(
      new WeirError("ProtocolError", `Cannot buffer more than ${maxBytes} bytes for one user`),
    );
  }
}

function valuesIn(method: string, body: Body): number {
  try {
    return countValues(body);
  } catch (cause) {
    const message = `Cannot decode "${method}": the bytes are not valid msgpack`;
    throw new WeirError("ProtocolError", message, { cause });
  }
}
