/**
 * Caches group memberships from this machine's /etc/passwd and /etc/group.
 *
 * Invariants
 * 1. A lookup never waits for I/O. It uses the cache and starts a refresh if the TTL has expired.
 * 2. If the files cannot be read, the cached memberships stay in use.
 */
import type { Clock } from "../../lib/clock.ts";
import { toWeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import {
  readUserFiles,
  type UserFiles,
  type UserGroups,
  usersOf,
} from "../../lib/os/user-files.ts";

const lifetimeMs = 60_000;

export class SystemGroups {
  readonly #read: () => Promise<UserFiles>;
  readonly #clock: Clock;
  readonly #logger: Logger;
  #users: ReadonlyMap<number, UserGroups>;
  #readAtMs: number;
  #isReading = false;

  /** @throws WeirError when the files cannot be read */
  static async open(options: {
    read?: () => Promise<UserFiles>;
    clock: Clock;
    logger: Logger;
  }): Promise<SystemGroups> {
    const { read = readUserFiles, ...rest } = options;
    try {
      const readAtMs = options.clock.monotonicMs();
      return new SystemGroups({ ...rest, read, readAtMs, users: usersOf(await read()).groups });
    } catch (thrown) {
      throw toWeirError(thrown, "Cannot read the users and groups of this machine");
    }
  }

  private constructor(options: {
    read: () => Promise<UserFiles>;
    clock: Clock;
    logger: Logger;
    readAtMs: number;
    users: ReadonlyMap<number, UserGroups>;
  }) {
    this.#read = options.read;
    this.#clock = options.clock;
    this.#logger = options.logger;
    this.#readAtMs = options.readAtMs;
    this.#users = options.users;
  }

  /** Returns the user's groups, or undefined if this machine does not know the user. */
  of(uid: number): UserGroups | undefined {
    const isOld = this.#clock.monotonicMs() - this.#readAtMs >= lifetimeMs;
    if (isOld && !this.#isReading) void this.#refresh();
    return this.#users.get(uid);
  }

  async #refresh(): Promise<void> {
    this.#isReading = true;
    this.#readAtMs = this.#clock.monotonicMs();
    try {
      this.#users = usersOf(await this.#read()).groups;
    } catch (error) {
      this.#logger.warn({ error: String(error) }, "cannot reload users and groups");
    } finally {
      this.#isReading = false;
    }
  }
}
