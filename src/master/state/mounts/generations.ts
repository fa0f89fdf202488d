/**
 * The generations of data sets, and the builds that make them. The state machine never reads an index.
 *
 *     sync ──> sort the source ──> index key ranges ──> other files: a new generation
 *                (list, inventory)        │        └──> the same files: the generation stays
 *                                         └──> a permanent error: the generation stays
 *
 * The files of a commit are sorted like an inventory. Another commit makes a new generation even if its files
 * are the same, because the old commit may have left the repository's history.
 *
 * A damaged generation is built again, and keeps its inode ids if the digests agree. Otherwise it
 * stays damaged, because a data set changes only by a sync.
 *
 * Invariants
 * 1. Once a build has ranges, they and its parts cover all keys, and do not overlap.
 * 2. The files of a generation never change, and no other generation has its inode ids.
 * 3. A data set has a build while a sync has not ended, or a damaged index may be repaired.
 */
import { noRows, sumAll, writtenModulus } from "../../../data-sets/totals.ts";
import { isAsOf } from "../../../lib/as-of.ts";
import { firstDataSetId, type InodeId, type MountId } from "../../../lib/ids.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import type { CommandOf } from "../../../rpc/protocol/commands.ts";
import {
  type Generation,
  type IndexPart,
  indexParts,
  type IndexSource,
  type IndexWork,
  workKey,
} from "../../../rpc/protocol/data-sets.ts";
import { type Context, patchInode, patchMount, refuse, requireAtMost } from "../context/context.ts";
import {
  buildOf,
  builtPartsOf,
  type DataSet,
  dataSetsOf,
  type GenerationOf,
  hasHiddenRights,
  hasMarks,
  isDataSet,
  originOf,
} from "../core/data-sets.ts";
import { type IndexBuild, indexBuild, type MountIndex } from "../core/index-rows.ts";
import { counterKey, generationKey, indexBuildKey, indexResultKey } from "../core/keys.ts";
import { storedId } from "../core/model.ts";
import { mountOf, nextId, pathOf } from "../core/queries.ts";
import type { PointReader } from "../../metastore/types.ts";

/** All of a data set's generations are in its mount's row. */
const maxNames = 1000;
const validName = /^[A-Za-z][\w.-]{0,63}$/;

const allKeys: IndexWork = { kind: "range", after: "", upTo: undefined };
const noIndex = { source: undefined, requested: 0, ended: 0, error: undefined, origin: undefined };

export function requireDataSet({ state }: Context, id: MountId): DataSet {
  const mount = mountOf(state, id);
  return isDataSet(mount) ? mount : refuse("InvalidArgument", "it is not a data set");
}

export function patchIndex(context: Context, id: MountId, patch: Partial<MountIndex>): void {
  patchMount(context, id, { index: { ...requireDataSet(context, id).index, ...patch } });
}

export function patchGeneration(
  context: Context,
  id: MountId,
  number: number,
  patch: Partial<Generation>,
) {
  const generations = requireDataSet(context, id).index.generations.map((each) =>
    each.number === number ? { ...each, ...patch } : each,
  );
  patchIndex(context, id, { generations });
}

/** Makes a mount a data set, and begins its first generation. */
export function beginDataSet(context: Context, id: MountId, source: IndexSource | undefined): void {
  if (source !== undefined) requireListable(mountOf(context.state, id)!);
  patchMount(context, id, { index: { ...noIndex, generations: [], source, requested: 1 } });
  startNextBuild(context, id);
}

function requireListable(mount: { readonly uri: string }): void {
  if (capabilitiesOf(mount).hasCommits)
    refuse(
      "InvalidArgument",
      "choose the files of a repository with the options include and exclude",
    );
}

/** Makes a new mount show a generation of another data set. */
export function showGeneration(context: Context, id: MountId, shown: GenerationOf): void {
  const { mount, generation } = originOf(context.state, shown);
  const own = {
    ...generation,
    first: reserveInodes(context, generation.rows),
    name: undefined,
    isClosed: undefined,
  };
  if (mount.sharedMode !== undefined && mayHavePrivate(context, shown)) own.hasPrivate = true;
  const origin = { mount: mount.id, first: generation.first };
  patchMount(context, id, { index: { ...noIndex, generations: [own], origin } });
}

/** Format 17 indexed the private directories of a bucket without knowing that they are. */
function mayHavePrivate({ state }: Context, found: GenerationOf): boolean {
  return hasHiddenRights(state, found.mount) && !hasMarks(state, found);
}

/**
 * Call when a data set becomes shared. Keeps others out of the generations that `mayHavePrivate`, and out
 * of the replaced ones: an administrator may have removed a file and synced, in order to share the rest.
 */
export function closePrivateGenerations(context: Context, id: MountId): void {
  const mount = requireDataSet(context, id);
  for (const generation of mount.index.generations) {
    if (mayHavePrivate(context, { mount, generation }))
      patchGeneration(context, id, generation.number, { hasPrivate: true });
    if (context.clusterVersion >= 18 && generation !== mount.index.generations.at(-1))
      patchGeneration(context, id, generation.number, { isClosed: true });
  }
}

/** Removes a data set's generations, because it is unmounted or becomes an ordinary mount. */
export function endDataSet(context: Context, { id, index }: DataSet, { force = false } = {}): void {
  const { state } = context;
  const shown = dataSetsOf(state).find((each) => each.index.origin?.mount === id);
  if (shown !== undefined)
    refuse("Busy", `one of its generations is mounted at "${pathOf(state, shown.root)!}"`);
  const named = force ? undefined : index.generations.find(({ name }) => name !== undefined);
  if (named !== undefined)
    refuse("Busy", `its generation "${named.name!}" would be lost; run weir data-set unname first`);
  deleteBuild(context, id);
  for (const { first } of index.generations) state.delete(generationKey(first));
  patchMount(context, id, { index: undefined });
  context.notes.events.push({ kind: "indexPartsDropped" });
}

export function syncDataSet(context: Context, command: CommandOf<"syncDataSet">): void {
  const mount = requireDataSet(context, command.mount);
  const { id, index } = mount;
  const hasSource = command.listsAll || command.source !== undefined;
  const current = index.generations.at(-1);
  if (index.origin !== undefined || (isAsOf(mount) && current && !current.damage)) {
    if (hasSource) refuse("InvalidArgument", "it shows a fixed snapshot");
    return;
  }
  if (command.source !== undefined) requireListable(mount);
  const source = hasSource ? command.source : index.source;
  patchIndex(context, id, { requested: index.requested + 1, source });
  // A running build may have missed changes. If each request restarted it, a sync every ten minutes would
  // keep a build of an hour from ever ending, so the request waits for the next one.
  const running = buildOf(context.state, mount);
  if (!hasSource && running !== undefined && running.results > 0) return;
  if (running !== undefined) context.notes.events.push({ kind: "indexPartsDropped" });
  startNextBuild(context, id);
}

/** Call after a data set's settings have changed. They may mend a failed build, or need a new one. */
export function reconsiderDataSet(context: Context, id: MountId): void {
  const mount = requireDataSet(context, id);
  const { generations, requested, origin } = mount.index;
  const current = generations.at(-1);
  const isExposed = mount.sharedMode === undefined && current?.hasPrivate === true;
  if (isExposed && origin !== undefined)
    refuse("InvalidArgument", "the generation has files that not everyone may read");
  if (buildOf(context.state, mount) !== undefined || (current !== undefined && !isExposed)) return;
  patchIndex(context, id, { requested: requested + 1 });
  startNextBuild(context, id);
}

/** Starts the build of a requested sync, or else of a repair, if either is due. */
function startNextBuild(context: Context, id: MountId): void {
  const { index, sharedMode, uri } = requireDataSet(context, id);
  const isSync = index.requested > index.ended;
  const damaged = isSync
    ? undefined
    : index.generations.find((each) => each.damage?.isFinal === false);
  if (!isSync && damaged === undefined) return;
  const { source } = damaged ?? index;
  const start = {
    list: { kind: "list", offset: 0, line: 1, fingerprint: undefined },
    inventory: { kind: "manifest" },
  } as const;
  const whole: IndexWork = capabilitiesOf({ uri }).hasCommits
    ? { kind: "commit", id: damaged?.commit, after: undefined }
    : allKeys;
  deleteBuild(context, id);
  context.state.write(indexBuild, indexBuildKey(id), {
    id: context.position,
    requested: index.requested,
    source,
    omitsPrivate: damaged ? !damaged.hasPrivate : sharedMode === undefined,
    repairs: damaged && { number: damaged.number, untilMs: damaged.sealedAtMs },
    pending: [source === undefined ? whole : start[source.kind]],
    results: 0,
    sortResults: 0,
    totals: noRows,
    skipped: 0,
    hasPrivate: false,
  });
  context.notes.events.push({ kind: "indexBuildStarted" });
}

function deleteBuild({ state }: Context, id: MountId): void {
  const build = buildOf(state, { id });
  if (build === undefined) return;
  for (let number = 0; number < build.results; number++) state.delete(indexResultKey(id, number));
  state.delete(indexBuildKey(id));
}

function requireBuild(context: Context, { mount, build }: { mount: MountId; build: number }) {
  const found = buildOf(context.state, { id: mount });
  return found?.id === build ? found : refuse("Stale", "the build has ended");
}

const maxRows = 2 ** 40;

/** Records the work of one task. After the last one, the data set switches to the new generation. */
export function addIndexPart(context: Context, command: CommandOf<"addIndexPart">): void {
  const before = requireBuild(context, command);
  const done = before.pending.find((each) => workKey(each) === command.work);
  if (done === undefined) refuse("Stale", "the work is already recorded");
  const pending = [...before.pending.filter((each) => each !== done), ...command.rest];
  const isRange = done.kind === "range";
  const build = {
    ...before,
    pending: isRange || pending.length > 0 ? pending : [allKeys],
    results: before.results + 1,
    ...(isRange
      ? { totals: sumAll([before.totals, ...command.parts]) }
      : { sortResults: before.results + 1 }),
    skipped: before.skipped + command.skipped,
    hasPrivate: before.hasPrivate || command.hasPrivate,
    ...(command.commit !== undefined && { commit: command.commit }),
  };
  // Each row takes an inode id, and an id beyond 2^53 would crash every master.
  const { rows, files, bytes, upLinks } = build.totals;
  if (rows > maxRows || ![files, bytes, upLinks, build.skipped].every(Number.isSafeInteger))
    refuse("InvalidArgument", "the totals of the index are too large");
  context.state.write(indexParts, indexResultKey(command.mount, before.results), command.parts);
  context.state.write(indexBuild, indexBuildKey(command.mount), build);
  if (build.pending.length === 0)
    endBuild(context, command.mount, build, seal(context, command.mount, build));
}

export function failIndexBuild(context: Context, command: CommandOf<"failIndexBuild">): void {
  endBuild(context, command.mount, requireBuild(context, command), command.error);
}

function endBuild(
  context: Context,
  id: MountId,
  build: IndexBuild,
  error: string | undefined,
): void {
  deleteBuild(context, id);
  context.notes.events.push({ kind: "indexPartsDropped" });
  const { generations, source, requested } = requireDataSet(context, id).index;
  if (build.repairs === undefined) {
    // The source of a failed sync must not become that of the next one.
    const isBad = error !== undefined && generations.length > 0 && requested === build.requested;
    const kept = isBad ? generations.at(-1)!.source : source;
    patchIndex(context, id, { ended: build.requested, error, source: kept });
  } else if (error !== undefined) {
    const damage = { reason: error, isFinal: true };
    patchGeneration(context, id, build.repairs.number, { damage });
  }
  startNextBuild(context, id);
  if (error === undefined) reconsiderDataSet(context, id);
}

/** Makes a complete build a generation. Returns why that is impossible, for a repair. */
function seal(context: Context, id: MountId, build: IndexBuild): string | undefined {
  const { state, wallTime, position: revision } = context;
  const { root, index } = requireDataSet(context, id);
  const { generations } = index;
  const { skipped, hasPrivate, source, repairs, totals, commit } = build;
  const parts = builtPartsOf(state, id, build.sortResults, build.results);
  parts.sort((a, b) => (a.firstKey < b.firstKey ? -1 : 1));
  const old = repairs
    ? generations.find(({ number }) => number === repairs.number)
    : generations.at(-1);
  const isSame = old?.rows === totals.rows && old.digest === totals.digest && old.commit === commit;
  // Keeping the generation keeps its inode ids, and with them the working directories of programs.
  const hasSameRights = () =>
    old!.hasPrivate === hasPrivate &&
    writtenSumOf(state.read(indexParts, generationKey(old!.first))!) === writtenSumOf(parts);
  if (isSame && (repairs !== undefined || hasSameRights())) {
    if (old.damage !== undefined) state.write(indexParts, generationKey(old.first), parts);
    const repaired = old.damage && { revision, damage: undefined };
    patchGeneration(context, id, old.number, { skipped, source, ...repaired });
    return undefined;
  }
  if (repairs !== undefined) return "the UFS no longer has the same files";
  const generation = {
    number: lastNumberOf(index) + 1,
    name: undefined,
    first: reserveInodes(context, totals.rows),
    ...totals,
    skipped,
    hasPrivate,
    source,
    sealedAtMs: Math.max(0, 1000 * wallTime.sec + Math.floor(wallTime.nsec / 1e6)),
    revision,
    damage: undefined,
    ...(commit !== undefined && { commit }),
  };
  state.write(indexParts, generationKey(generation.first), parts);
  patchIndex(context, id, { generations: [...generations, generation] });
  patchInode(context, root, { mtime: wallTime, ctime: wallTime });
  return undefined;
}

/** A number is never used again, because it is part of a stable path. */
export function lastNumberOf({ generations, lastNumber = 0 }: MountIndex): number {
  return Math.max(lastNumber, ...generations.map(({ number }) => number));
}

function writtenSumOf(parts: readonly IndexPart[]): number {
  return parts.reduce((sum, { writtenSum = 0 }) => (sum + writtenSum) % writtenModulus, 0);
}

/** The counter of ordinary inodes leaps at a restore, so these ids are never reused either. */
function reserveInodes({ state }: Context, count: number): InodeId {
  const offset = nextId(state, "Inode");
  state.write(storedId, counterKey("Inode"), offset + count + 1);
  return (firstDataSetId + offset) as InodeId;
}

export function markIndexDamaged(context: Context, command: CommandOf<"markIndexDamaged">): void {
  const mount = requireDataSet(context, command.mount);
  const found = mount.index.generations.find(({ revision }) => revision === command.revision);
  if (found === undefined || found.damage !== undefined || mount.index.origin) return;
  const damage = { reason: command.reason, isFinal: false };
  patchGeneration(context, mount.id, found.number, { damage });
  if (buildOf(context.state, mount) === undefined) startNextBuild(context, mount.id);
}

export function nameGeneration(context: Context, command: CommandOf<"nameGeneration">): void {
  const { id, index } = requireDataSet(context, command.mount);
  const { number, name } = command;
  if (index.origin !== undefined) refuse("InvalidArgument", "it is a mounted generation");
  const found = index.generations.find((each) => each.number === number);
  if (found === undefined) refuse("NotFound", `it has no generation ${number}`);
  if (name !== undefined && name !== found.name) {
    if (!validName.test(name))
      refuse("InvalidArgument", 'expected a letter and up to 63 letters, digits, ".", "_" or "-"');
    if (found.name !== undefined)
      refuse("AlreadyExists", `generation ${number} is already named "${found.name}"`);
    const named = index.generations.filter((each) => each.name !== undefined);
    const twin = named.find((each) => each.name === name);
    if (twin !== undefined) refuse("AlreadyExists", `generation ${twin.number} has this name`);
    requireAtMost(named.length + 1, maxNames, "named generations");
  }
  patchGeneration(context, id, number, {
    name,
    ...(name !== undefined && { isClosed: undefined }),
  });
}

/** Returns the generations that only a reader, a recorded run or a rollback can still need. */
export function replacedGenerations(reader: PointReader): GenerationOf[] {
  const all = dataSetsOf(reader);
  const shown = new Set(all.map(({ index }) => index.origin?.first));
  return all.flatMap((mount) =>
    mount.index.generations
      .slice(0, -1)
      .filter(({ name, first }) => name === undefined && !shown.has(first))
      .map((generation) => ({ mount, generation })),
  );
}

export function dropGeneration(context: Context, command: CommandOf<"dropGeneration">): void {
  const found = replacedGenerations(context.state).find(
    ({ mount, generation }) => mount.id === command.mount && generation.number === command.number,
  );
  if (found === undefined) refuse("Busy", "the generation is current, named or mounted");
  const { mount, generation } = found;
  context.state.delete(generationKey(generation.first));
  const generations = mount.index.generations.filter((each) => each !== generation);
  patchIndex(context, mount.id, { generations });
  context.notes.events.push({ kind: "indexPartsDropped" });
}
