/** A simulated client with the production session, change feed, lease table and leased listings. */
import { DirectoryLeases } from "../../../src/client/inodes/directory-leases.ts";
import { LeaseHolder } from "../../../src/client/directory-leases/holder.ts";
import { MetadataCache } from "../../../src/client/metadata/cache.ts";
import { ChangeFeed } from "../../../src/client/metadata/change-feed.ts";
import { Session } from "../../../src/client/session/session.ts";
import type { InodeClientOptions } from "../../../src/client/inode-client-options.ts";
import type { Random } from "../../../src/lib/clock.ts";
import { type InodeId, rootInodeId, type SessionId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import type { PointReader } from "../../../src/master/metastore/types.ts";
import { edgeOf, inodeOf } from "../../../src/master/state/core/queries.ts";
import { leaseOf } from "../../../src/master/state/directory-leases/table.ts";
import type { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import type { ClientCommand } from "../../../src/rpc/protocol/client-commands.ts";
import { require } from "../violation.ts";
import type { Host } from "./host.ts";
import { config, type Master } from "./master.ts";
import { callerOf, linkTo } from "./rpc.ts";
import { Watches } from "../../../src/client/metadata/watches.ts";

export const names = ["a", "b", "c"];
const creation = {
  kind: "create",
  mode: 0o755,
  uid: 0,
  gid: 0,
  target: undefined,
  lease: false,
  exclusive: true,
  writeType: undefined,
} as const;

export class Client {
  readonly host: Host;
  readonly session: Session;
  readonly feed: ChangeFeed;
  readonly holder: LeaseHolder;
  readonly options: InodeClientOptions;
  /** The number of lookups that were answered from a lease and checked. */
  answers = 0;
  readonly #leases: DirectoryLeases;
  readonly #random: Random;
  /** The directories and files that each unanswered command of this client may have changed. */
  readonly #pending = new Set<readonly InodeId[]>();
  #promises: { directory: InodeId; session: SessionId; untilMs: number }[] = [];

  constructor(clock: Host, random: Random, all: readonly Master[]) {
    const each = all.map((master) => linkTo(clock, master));
    const send = callerOf(clock, each);
    const call: typeof send = (method, request, options) =>
      send(method, { ...request, holder: this.session.current, withLayouts: false }, options);
    const masters = { each, call } as unknown as MasterConnection;
    const operationTimeoutMs = 2000 + random.below(8000);
    const watches = new Watches(clock);
    const session = new Session({
      masters,
      clock,
      logger,
      clientName: "",
      operationTimeoutMs,
      onOpened: (ticket) => watches.setSession(ticket.session),
    });
    const cache = new MetadataCache(clock, 100);
    const holder = new LeaseHolder({ masters, session, cache, clock, capacity: 10_000, watches });
    session.observe(holder);
    session.whenExpired(() => holder.onExpired());
    watches.isNeeded = () => true;
    this.feed = new ChangeFeed({ masters: masters.each, watches, listener: holder, clock, logger });
    this.options = { masters, session, clock, config, cache } as unknown as InodeClientOptions;
    this.#leases = new DirectoryLeases(this.options, holder, { identity: "superuser" });
    this.host = clock;
    this.session = session;
    this.holder = holder;
    this.#random = random;
  }

  get pending(): InodeId[] {
    return [...this.#pending].flat();
  }

  async mkdir(name: string): Promise<InodeId> {
    const leaseDirectory = this.#random.below(2) === 0;
    const { status } = await this.session.execute(
      { ...creation, parent: rootInodeId, name, fileKind: "directory", leaseDirectory },
      "Cannot create a directory",
    );
    return status.inode;
  }

  /** Does a random operation. `committed` serves only to choose an existing file. */
  async act(directories: readonly InodeId[], committed: PointReader): Promise<void> {
    const random = this.#random;
    const one = <T>(all: readonly T[]) => all[random.below(all.length)]!;
    const [parent, targetParent, name] = [one(directories), one(directories), one(names)];
    const { table } = this.holder;
    const mode = one(["shared", "shared", "exclusive"] as const);
    const choice = random.below(40);
    if (choice < 18) {
      if (choice === 0) table.releaseIdle(0, mode);
      else await this.#leases.acquire(parent, mode);
      return;
    }
    if (choice < 26) {
      const untilMs = this.host.monotonicMs() + table.promise(parent, 1000);
      this.#promises.push({ directory: parent, session: this.session.current!, untilMs });
      return;
    }
    // Favour changes under the client's own lease, or all directories would be contended.
    if (choice < 36 && !table.has(parent)) return;
    const inode = edgeOf(committed, parent, name)?.child;
    const unchanged = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    const target = { targetParent, targetName: one(names), noReplace: false };
    const command: ClientCommand =
      inode === undefined
        ? { ...creation, parent, name, fileKind: "file" }
        : one<ClientCommand>([
            { kind: "unlink", parent, name, held: false },
            { kind: "rename", sourceParent: parent, sourceName: name, ...target },
            { kind: "link", inode, parent: targetParent, name: one(names) },
            { kind: "setAttributes", inode, mode: random.below(0o1000), ...unchanged },
          ]);
    await this.change(command, inode === undefined ? [parent] : [parent, targetParent, inode]);
  }

  async change(command: ClientCommand, touched: readonly InodeId[]): Promise<void> {
    this.#pending.add(touched);
    await this.session.mutate([command]).finally(() => this.#pending.delete(touched));
  }

  /**
   * Compares every answer that the client would give now with the latest committed state. This
   * includes a paused client, since it could resume at any moment.
   * @throws Violation
   */
  check(directories: readonly InodeId[], committed: PointReader): void {
    const { pending } = this;
    const { table } = this.holder;
    for (const directory of directories) {
      if (table.remainingMs(directory) === 0) continue;
      const lease = leaseOf(committed, { directory, session: this.session.current! });
      require(lease !== undefined, () => `the lease on ${directory} is trusted after it ended`);
      const isRight = lease.isExclusive || table.remainingMs(directory, "exclusive") === 0;
      require(isRight, () => `the exclusivity of ${directory} is trusted after it ended`);
      for (const name of pending.includes(directory) ? [] : names) {
        const answer = this.#leases.child(directory, name);
        if (answer === undefined) continue;
        this.answers++;
        const actual = edgeOf(committed, directory, name)?.child ?? "absent";
        require(answer === actual, () =>
          `stale name ${directory}/${name}: ${answer}, not ${actual}`);
        if (answer === "absent" || pending.includes(answer)) continue;
        const status = this.#leases.status(answer);
        const { mode, nlink } = inodeOf(committed, answer)!;
        const isCurrent = status === undefined || (status.mode === mode && status.nlink === nlink);
        require(isCurrent, () => `stale attributes of ${directory}/${name}`);
      }
    }
    this.#promises = this.#promises.filter(({ untilMs }) => untilMs > this.host.monotonicMs());
    for (const promise of this.#promises) {
      const isKept = leaseOf(committed, promise) !== undefined;
      require(isKept, () => `the kernel's cache outlives the lease on ${promise.directory}`);
    }
  }
}
