/**
 * Restores a backup as the first master of a new Raft group, with an empty journal. The other masters
 * start empty and join with `weir cluster add`, so they never see a partial restore. The cluster keeps
 * its id, so its workers rejoin.
 *
 * Invariants
 * 1. The ids of the Raft group and its nodes are new, so old and new masters cannot mix. Nor do they
 *    share the names of new hidden files in a UFS (`ufsOwnerOf`).
 * 2. No write id or inode id from before the restore is issued again (`restoredIndexAt`). Workers
 *    still have block files under those ids, and the kernels of mounts still know those inodes.
 * 3. All old sessions and leases end, because their changes after the backup are lost. By default so
 *    do all tokens, because the backup lacks later revocations.
 * 4. A master never starts on a partial restore. The data directory may be a mount point and cannot
 *    be replaced by a rename, so the restore works in the subdirectory `restoring`. It moves the
 *    parts out, the journal last, and then removes the subdirectory. While `restoring` exists, no
 *    master starts, and the next restore deletes the partial result.
 */
import { randomUUID } from "node:crypto";
import { existsSync } from "node:fs";
import { mkdir, readdir, rename, rm, rmdir } from "node:fs/promises";
import { join, resolve as resolvePath } from "node:path";
import { systemClock } from "../../lib/clock.ts";
import { type Config, masterNamed } from "../../lib/config/config.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { maxCommandsPerEntry, type SessionId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { decode, encode } from "../../lib/codec/schema.ts";
import { isDirectoryLocked } from "../../lib/os/directory-lock.ts";
import { createJournal } from "../../journal/journal.ts";
import { segmentsAmong } from "../../journal/recovery.ts";
import { syncPath, syncParents } from "../../lib/os/file-io.ts";
import { encodeConfiguration } from "../../raft/membership/configuration-codec.ts";
import type { Entry, Index, Member, Term } from "../../raft/types.ts";
import { type Command, entryPayload, ownRequest } from "../../rpc/protocol/commands.ts";
import { joinedHost } from "../../rpc/protocol/hosts.ts";
import { MachineHost } from "../runtime/machine-host.ts";
import { joinTokensOf } from "../state/access/hosts.ts";
import { allAccounts } from "../auth/accounts.ts";
import { sessionsPage } from "../reads/listings.ts";
import { hostRange } from "../state/core/keys.ts";
import { clockOf, mountsOf } from "../state/core/queries.ts";
import { openMetastore } from "../metastore/level-store.ts";
import { everything, type Metastore } from "../metastore/types.ts";
import { checkMetastoreFormat } from "../metastore/stored-format.ts";
import { restoringName } from "./format.ts";
import { type IndexedBackup, indexBackup } from "./indexed.ts";
import type { OnRead, VerifiedBackup } from "./read.ts";
import { isSealed } from "../../lib/encrypted-text.ts";
import { decryptedOptions } from "../../rpc/protocol/credentials.ts";
import { leaseHolders } from "../directory-leases/holders.ts";
import { readRevokedFile } from "../../security/revocations.ts";
import { certsLayout, loadSecrets, secretPaths } from "../../security/tls/credentials.ts";
import { readClusterSecrets } from "../../lib/config/cluster-secret.ts";
import { retireSecrets } from "../auth/retirement.ts";

/**
 * Returns the log index at which a restore continues, given the wall-clock time.
 *
 * Write ids derive from log indexes, and a backup cannot know how far the log went after it was taken.
 * A fixed gap is not enough: restoring one backup on Monday and again on Tuesday would issue Monday's
 * ids a second time. An index that grows with time is beyond every earlier one, unless a restored
 * cluster has since averaged over 4,000 entries a second. Workers and clients would notice that, and
 * refuse it as a rollback. Log positions stay below 2^53 until the year 2095.
 */
export function restoredIndexAt(wallMs: number): number {
  return 4 * Math.floor(wallMs - Date.UTC(2026, 0, 1));
}

/** Inode ids skip ahead in the same way, by 256,000 for each second. */
const inodesPerIndex = 64;

/** Subdirectories of a master's data directory, in the order they are moved into place. */
const restoredParts = ["state", "journal"] as const;
/** What else even an uninitialized master writes to its data directory. A restore leaves it there. */
const keptParts: readonly string[] = ["audit", "incoming", "revocations"];

export interface RestoreOptions {
  readonly backup: string;
  /** Must have no cluster, except from an interrupted restore. May be a mount point. */
  readonly dataDir: string;
  /** Name of the restored master in the configuration. */
  readonly name: string;
  readonly config: Config;
  readonly logger: Logger;
  /** Restores even if the cluster secret cannot decrypt the UFS credentials. */
  readonly newSecret?: boolean | undefined;
  /** Keeps the backup's tokens and S3 keys, including any that were revoked after it was taken. */
  readonly keepTokens?: boolean | undefined;
  /**
   * Progress callback. It counts each byte twice, as the backup is first verified, then installed.
   */
  readonly onRead?: OnRead;
}

export interface Restored {
  readonly backup: VerifiedBackup;
  /** Raft cluster id of the new cluster. */
  readonly clusterId: string;
  readonly nodeId: string;
  /** Index at which the new log starts. */
  readonly index: number;
  /** Number of old sessions that were closed. */
  readonly sessions: number;
  /** Number of tokens and S3 keys that were revoked. */
  readonly revokedTokens: number;
}

/**
 * Creates the data directory of a new single-master cluster from a backup.
 * @throws WeirError `Corrupt` for a damaged backup; `AlreadyExists` if the directory is not empty;
 *   `ConfigInvalid` if the configuration has no master with this name, the wrong secret, or a
 *   clock that is behind the backup;
 *   `NotSupported` for a cluster version that this build does not support
 */
export async function restoreBackup(options: RestoreOptions): Promise<Restored> {
  const { name, config } = options;
  const dataDir = resolvePath(options.dataDir);
  const own = masterNamed(config, name, "restore");
  await requireEmpty(dataDir, options.logger);
  await using source = await indexBackup(options.backup, options.onRead);
  const { path, bytes, header, end } = source;
  const backup: VerifiedBackup = { path, bytes, header, end };
  const { host, raftPort, rpcPort } = own;
  const member: Member = { nodeId: randomUUID(), name, host, raftPort, rpcPort, promote: false };
  const clusterId = randomUUID();

  const firstCreated = await mkdir(dataDir, { recursive: true, mode: 0o700 });
  if (firstCreated !== undefined) await syncParents(dataDir, firstCreated);
  const partial = join(dataDir, restoringName);
  // Check again, because verifying the backup can take a long time.
  await requireEmpty(dataDir, options.logger);
  try {
    await removeRestored(dataDir);
    await mkdir(partial, { mode: 0o700 });
    await syncPath(dataDir);
    const seeded = await seedState(partial, source, { member, restoredId: clusterId }, options);
    await seedJournal(partial, { ...options, clusterId, member, ...seeded });
    for (const part of restoredParts) {
      await rename(join(partial, part), join(dataDir, part));
      await syncPath(dataDir);
    }
    await rm(partial, { recursive: true });
    await syncPath(dataDir);
    const { index, sessions, revokedTokens } = seeded;
    return { backup, clusterId, nodeId: member.nodeId, index, sessions, revokedTokens };
  } catch (thrown) {
    await removeRestored(dataDir).catch(() => undefined);
    if (firstCreated !== undefined) await rmdir(dataDir).catch(() => undefined);
    throw toWeirError(thrown, `Cannot restore into "${dataDir}"`);
  }
}

/** Cleans up an incomplete restore. Removes the `restoring` marker last. */
async function removeRestored(dataDir: string): Promise<void> {
  for (const part of [...restoredParts].reverse()) {
    await rm(join(dataDir, part), { recursive: true, force: true });
  }
  await syncPath(dataDir);
  await rm(join(dataDir, restoringName), { recursive: true, force: true });
  await syncPath(dataDir);
}

/** @throws WeirError `Corrupt` if the directory contains an incomplete restore */
export function checkRestored(dataDir: string): void {
  if (!existsSync(join(dataDir, restoringName))) return;
  throw new WeirError(
    "Corrupt",
    `Cannot start on "${dataDir}": a restore is running or was interrupted; ` +
      "to restart it, run weir backup restore FILE",
  );
}

/**
 * Returns whether a master's directory has no cluster in it. A master that lost its disk is usually
 * restarted, and creates such a directory, before anybody notices the loss.
 * @throws WeirError `Busy` if that master is still running
 */
async function isUninitialized(dataDir: string, logger: Logger): Promise<boolean> {
  const journal = join(dataDir, "journal");
  const names = await readdir(journal).catch(() => undefined);
  if (names === undefined || segmentsAmong(names).length > 0) return false;
  if (await isDirectoryLocked(journal)) {
    throw new WeirError("Busy", `Cannot restore into "${dataDir}": stop its master first`);
  }
  await checkMetastoreFormat(dataDir);
  const directory = join(dataDir, "state");
  const metastore = await openMetastore({ directory, clock: systemClock, logger });
  const { appliedIndex } = metastore;
  await metastore.close();
  return appliedIndex === 0;
}

/** Throws unless the directory is missing, has no cluster, or is left by an incomplete restore. */
async function requireEmpty(dataDir: string, logger: Logger): Promise<void> {
  const names: readonly string[] = await readdir(dataDir).catch((thrown: unknown) => {
    if ((thrown as NodeJS.ErrnoException).code === "ENOENT") return [];
    throw toWeirError(thrown, `Cannot restore into "${dataDir}"`);
  });
  const own: readonly string[] = [restoringName, ...restoredParts];
  if (names.length === 0) return;
  const parts = names.filter((name) => !keptParts.includes(name));
  if (parts.every((name) => own.includes(name))) {
    if (names.includes(restoringName) || (await isUninitialized(dataDir, logger))) return;
  }
  throw new WeirError(
    "AlreadyExists",
    `Cannot restore into "${dataDir}": it contains "${names[0]!}", expected an empty directory; ` +
      "move its contents elsewhere first, as they may be the only copy of a cluster's state",
  );
}

/** The log position after the restore's own entries, and the numbers of ended sessions and tokens. */
interface Seeded {
  readonly index: number;
  readonly term: number;
  readonly sessions: number;
  readonly revokedTokens: number;
}

async function seedState(
  directory: string,
  backup: IndexedBackup,
  { member, restoredId }: { readonly member: Member; readonly restoredId: string },
  { logger, config, newSecret, keepTokens }: RestoreOptions,
): Promise<Seeded> {
  const metastore = await openMetastore({
    directory: join(directory, "state"),
    clock: systemClock,
    logger,
  });
  try {
    const { header } = backup;
    const term = header.term + 1;
    const restoredAt = restoredIndexAt(systemClock.wallMs());
    if (restoredAt <= header.index) {
      throw new WeirError(
        "ConfigInvalid",
        `Cannot restore "${backup.path}": it is from a later time than ${new Date().toISOString()}. Hint: correct this host's clock`,
      );
    }
    await metastore.install(restoredAt, term, backup.rows(everything));
    const machine = new MachineHost({
      metastore,
      onApplied: () => undefined,
      onInstalled: () => undefined,
    });
    const sessions = await endSessions(metastore, machine, term);
    const revokedTokens = keepTokens === true ? 0 : await revokeTokens(metastore, machine, term);
    await keepRevocations(metastore, machine, term, config);
    const firstInode = restoredAt * inodesPerIndex;
    const mark = { kind: "markRestored", restoredId, restoredAt, firstInode } as const;
    await machine.apply([commandEntry(metastore, term, [mark])]);
    // The backup may be older than a rotation of the secret.
    const { retired } = secretPaths(config.security);
    const [current] = existsSync(retired) ? loadSecrets(config) : [];
    if (current !== undefined) {
      await retireSecrets(
        metastore,
        { current, known: readClusterSecrets(retired) },
        async (command) => machine.apply([commandEntry(metastore, term, [command])]),
      );
    }
    if (newSecret !== true) requireSecret(metastore, config);
    const voters = [member.nodeId];
    const configuration = { voters, outgoing: [], learners: [], members: [member] };
    const payload = encodeConfiguration(configuration);
    await machine.apply([nextEntry(metastore, term, "configuration", payload)]);
    const flushed = await metastore.flush();
    return { ...flushed, sessions, revokedTokens };
  } finally {
    await metastore.close();
  }
}

/** Checks that the configured secret decrypts the UFS credentials, if there are any. */
function requireSecret(metastore: Metastore, config: Config): void {
  for (const ufs of mountsOf(metastore).flatMap((mount) => [mount, ...(mount.layers ?? [])])) {
    try {
      if (Object.values(ufs.options).some(isSealed)) decryptedOptions(ufs, loadSecrets(config));
    } catch (cause) {
      const { path, retired } = secretPaths(config.security);
      throw new WeirError(
        "ConfigInvalid",
        `Cannot decrypt the credentials of ${ufs.uri}: the secret of the cluster that made the backup is needed. ` +
          `Hint: copy it to "${path}" (if it was rotated since, to "${retired}"), or use --new-secret and then weir fs update-mount`,
        { cause },
      );
    }
  }
}

/** Revokes all tokens, join tokens and S3 keys, and returns their number. */
async function revokeTokens(
  metastore: Metastore,
  machine: MachineHost,
  term: number,
): Promise<number> {
  const ids = joinTokensOf(metastore).flatMap(({ id, isRevoked }) => (isRevoked ? [] : id));
  let count = ids.length;
  if (count > 0) {
    await machine.apply([commandEntry(metastore, term, [{ kind: "revokeJoinTokens", ids }])]);
  }
  for await (const { tokens } of allAccounts(metastore)) {
    if (tokens[0] === undefined) continue;
    const command = { kind: "revokeAllTokens", id: tokens[0].id } as const;
    await machine.apply([commandEntry(metastore, term, [command])]);
    count += tokens.length;
  }
  return count;
}

/**
 * Revokes the certificates that this host knows as revoked, and drops the hosts that have no other.
 * Otherwise a host that was removed after the backup would return, beside any successor of its name.
 */
async function keepRevocations(
  metastore: Metastore,
  machine: MachineHost,
  term: number,
  { security }: Config,
): Promise<void> {
  const ids = new Set(readRevokedFile(certsLayout(security.certsDir).revoked));
  if (ids.size === 0) return;
  const apply = (command: Command) => machine.apply([commandEntry(metastore, term, [command])]);
  const atMs = Math.floor(systemClock.wallMs());
  const revocations = [...ids].map((id) => ({ id, atMs, reason: "kept by a restore" }));
  await apply({ kind: "addRevocations", revocations, unless: undefined });
  for (let after: string | undefined; ;) {
    const rows = await metastore.iterate(hostRange(after), maxCommandsPerEntry);
    if (rows.length === 0) return;
    for (const { name, keys } of rows.map(([key, value]) => decode(joinedHost, value, key))) {
      if (keys.every(({ id }) => ids.has(id))) await apply({ kind: "removeHost", name, atMs });
      after = name;
    }
  }
}

/** Closes all sessions with ordinary `closeSession` commands and returns their number. */
async function endSessions(
  metastore: Metastore,
  machine: MachineHost,
  term: number,
): Promise<number> {
  // End the directory leases first. They could block the commands below, and there is no leader to
  // revoke them during a restore.
  for (const session of await leaseHolders(metastore)) {
    await machine.apply([commandEntry(metastore, term, [{ kind: "endDirectoryLeases", session }])]);
  }
  const ended = new Set<SessionId>();
  for (;;) {
    const page = await sessionsPage(metastore, { after: undefined, limit: maxCommandsPerEntry });
    if (page.length === 0) return ended.size;
    for (const { id } of page) ended.add(id);
    const commands = page.map(({ id }): Command => ({ kind: "closeSession", session: id }));
    await machine.apply([commandEntry(metastore, term, commands)]);
  }
}

function commandEntry(metastore: Metastore, term: number, commands: readonly Command[]): Entry {
  const { clusterTimeMs, wallTime } = clockOf(metastore);
  const payload = encode(entryPayload, {
    clusterTimeMs,
    wallTime,
    requests: [ownRequest(commands)],
  });
  return nextEntry(metastore, term, "command", payload);
}

function nextEntry(
  metastore: Metastore,
  term: number,
  kind: Entry["kind"],
  payload: Uint8Array,
): Entry {
  return { index: (metastore.appliedIndex + 1) as Index, term: term as Term, kind, payload };
}

async function seedJournal(
  directory: string,
  seed: RestoreOptions & { clusterId: string; member: Member } & Seeded,
): Promise<void> {
  const { config, clusterId, member, index, term, logger } = seed;
  const { segmentBytes, reservedDiskBytes } = config.master;
  const { nodeId, name } = member;
  await createJournal(
    {
      directory: join(directory, "journal"),
      segmentBytes,
      reservedDiskBytes,
      clock: systemClock,
      logger,
    },
    {
      nodeId,
      clusterId,
      members: [{ name, nodeId }],
      hardState: { term: term as Term, vote: undefined },
      baseIndex: index as Index,
      baseTerm: term as Term,
      entries: [],
    },
  );
}
