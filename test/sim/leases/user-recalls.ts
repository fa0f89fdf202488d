/**
 * Makes the simulated clients an ordinary user's, and changes the root's permissions while so many
 * leases exist that the masters recall each user as a whole.
 */
import { batchesOf } from "../../../src/lib/collections/batches.ts";
import {
  indexOfPosition,
  type InodeId,
  rootInodeId,
  type SessionId,
} from "../../../src/lib/ids.ts";
import { inodeOf } from "../../../src/master/state/core/queries.ts";
import { maxRecallsPerEntry } from "../../../src/master/state/directory-leases/claims.ts";
import { applyEntry } from "../../../src/master/state/machine.ts";
import type { Command } from "../../../src/rpc/protocol/commands.ts";
import { maxLeaseBatch } from "../../../src/rpc/protocol/directory-leases.ts";
import { createCommand, requestOf } from "../../master/state/machine-fixture.ts";
import { require } from "../violation.ts";
import type { Client } from "./client.ts";
import type { Master } from "./master.ts";

export class UserRecalls {
  /** The number of committed changes of the root's permissions. */
  changes = 0;
  readonly #masters: readonly Master[];
  #seen: { mode: number; index: number };
  /** The latest change was committed after this log index. */
  #changedAfter = -1;

  constructor(masters: readonly Master[]) {
    this.#masters = masters;
    for (const master of masters) crowd(master);
    this.#seen = { mode: inodeOf(masters[0]!.metastore, rootInodeId)!.mode, index: 0 };
  }

  async chmod(): Promise<void> {
    const command: Command = {
      kind: "setAttributes",
      inode: rootInodeId,
      mode: this.#seen.mode ^ 0o020,
      uid: undefined,
      gid: undefined,
      atime: undefined,
      mtime: undefined,
    };
    const leader = this.#masters.find(({ leadership }) => leadership.leaderTerm);
    await leader?.proposer.propose([command], new AbortController().signal);
  }

  /** @throws Violation if a client trusts a lease from before the latest change */
  check(
    clients: readonly Client[],
    directories: readonly InodeId[],
    committed: Master["metastore"],
  ): void {
    const { mode } = inodeOf(committed, rootInodeId)!;
    if (mode !== this.#seen.mode) {
      this.#changedAfter = this.#seen.index;
      this.changes++;
    }
    this.#seen = { mode, index: committed.appliedIndex };
    for (const { holder } of clients) {
      for (const directory of directories) {
        const id = holder.table.idOf(directory, "shared");
        const isNew = id === undefined || indexOfPosition(id) > this.#changedAfter;
        require(isNew, () => `the lease on ${directory} is trusted after it ended by a chmod`);
      }
    }
  }
}

/** Adds to the initial state the leases of another user, who never releases them. */
function crowd(master: Master): void {
  master.servesUser = true;
  const run = (commands: readonly Command[], fields = {}) => {
    const time = { clusterTimeMs: 0, wallTime: { sec: 1_700_000_000, nsec: 0 } };
    const entry = { ...time, requests: [requestOf(commands, fields)] };
    return applyEntry(master.metastore, 0, entry).results[0]!;
  };
  const mkdirs = Array.from({ length: maxRecallsPerEntry }, (_, i) =>
    createCommand(rootInodeId, `crowd${i}`, { fileKind: "directory", mode: 0o755 }),
  );
  for (const [i, batch] of [...batchesOf(mkdirs, maxLeaseBatch)].entries()) {
    const inodes = run(batch).flatMap((result) => (result.ok ? result.status!.inode : []));
    run([{ kind: "acquireDirectories", inodes, mode: "shared" }], {
      session: 1 as SessionId,
      sequence: i + 1,
      caller: { uid: 9, gid: 9, groups: [] },
      isUntrusted: true,
    });
  }
  void master.metastore.flush();
}
