/**
 * The "mounts" workload: clients mount and unmount a few UFSs at a few shared names, one directory
 * per turn (turns.ts). A UFS may be mounted at most once, and each mount point must list the files
 * of its current UFS.
 */
import { mkdir, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { WeirError } from "../../src/lib/errors.ts";
import type { InodeId } from "../../src/lib/ids.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import type { Specification } from "../linearizability.ts";
import {
  type Answer,
  type ClientOptions,
  execute,
  type MastersWorkload,
  orRefused,
  perform,
  readFrom,
  type Refused,
} from "../masters-workload.ts";
import { inTurns, judgeTurns, longStayNs, lookAtEach, type Placed } from "../turns.ts";

export type MountsInput =
  | { readonly kind: "mount"; readonly name: string; readonly store: string }
  | { readonly kind: "unmount"; readonly name: string }
  /** Identifies the mounted UFS by its files. */
  | { readonly kind: "look"; readonly name: string }
  | { readonly kind: "list" };

export type MountsOutput =
  | Refused
  | { readonly kind: "done" }
  | { readonly kind: "store"; readonly store: string }
  /** In byte order. */
  | { readonly kind: "names"; readonly names: readonly string[] };

type Input = MountsInput & Placed;
type Options = ClientOptions<Input, MountsOutput>;

const names = ["m", "n"];
const stores = ["0", "1", "2"];

/** The state maps each mounted name to its UFS. */
export const mountsSpecification: Specification<
  Readonly<Record<string, string>>,
  MountsInput,
  MountsOutput
> = {
  initial: {},
  step: (state, input, output) => {
    const { answer, after } = act(state, input);
    return output === undefined || JSON.stringify(output) === JSON.stringify(answer)
      ? after
      : undefined;
  },
  keyOf: (state) => names.map((name) => state[name] ?? "-").join(""),
};

export const mounts: MastersWorkload<Input, MountsOutput> = {
  // Includes 4 s without faults.
  seconds: 15,
  isWrite: ({ kind }) => kind === "mount" || kind === "unmount",
  run: (options) =>
    inTurns(
      options,
      "mounts",
      async ({ directory }) => {
        await use(options, { ...choose(options), directory });
      },
      longStayNs,
    ),
  lastLook: (options, history) =>
    lookAtEach(history, (directory) => use(options, { kind: "list", directory })),
  judge: (history) => judgeTurns(mountsSpecification, history),
};

function act(
  state: Readonly<Record<string, string>>,
  input: MountsInput,
): { readonly answer: MountsOutput; readonly after: Readonly<Record<string, string>> } {
  const refused = (code: string) => ({ answer: { kind: "refused", code }, after: state }) as const;
  if (input.kind === "list") {
    return { answer: { kind: "names", names: Object.keys(state).toSorted() }, after: state };
  }
  const present = state[input.name];
  if (input.kind === "mount") {
    const isFree = present === undefined && !Object.values(state).includes(input.store);
    if (!isFree) return refused("Busy");
    return { answer: { kind: "done" }, after: { ...state, [input.name]: input.store } };
  }
  if (present === undefined) return refused("NotFound");
  if (input.kind === "look") return { answer: { kind: "store", store: present }, after: state };
  const left = Object.entries(state).filter(([name]) => name !== input.name);
  return { answer: { kind: "done" }, after: Object.fromEntries(left) };
}

function choose({ random }: Options): MountsInput {
  const name = names[random.below(names.length)]!;
  const dice = random.below(10);
  if (dice < 4) return { kind: "mount", name, store: stores[random.below(stores.length)]! };
  if (dice < 7) return { kind: "unmount", name };
  return dice < 9 ? { kind: "look", name } : { kind: "list" };
}

function use(options: Options, input: Input) {
  const refusals = input.kind === "mount" ? (["Busy"] as const) : (["NotFound"] as const);
  return perform(options, input, () => orRefused(refusals, () => answered(options, input)));
}

async function answered(options: Options, input: Input): Promise<Answer<MountsOutput>> {
  const { session } = options;
  const { directory: parent } = input;
  const ok = (output: MountsOutput) => ({ kind: "ok", output, position: 0 }) as const;
  switch (input.kind) {
    case "mount": {
      const { name, store } = input;
      const uri = await storeOf(options, parent, store);
      await execute(session, {
        kind: "mount",
        parent,
        name,
        uri,
        readOnly: false,
        options: {},
        overlap: false,
      });
      return ok({ kind: "done" });
    }
    case "unmount":
      await execute(session, { kind: "unmount", parent, name: input.name });
      return ok({ kind: "done" });
    case "look": {
      const inode = await find(options, input);
      const store = (await list(options, inode)).join();
      // A mount removed between the two calls looks empty, which says nothing about the name.
      if (store === "" && (await find(options, input)) !== inode) {
        throw new WeirError("Stale", `Cannot list "${input.name}": it was unmounted meanwhile`);
      }
      return ok({ kind: "store", store });
    }
    case "list":
      return ok({ kind: "names", names: await list(options, parent) });
  }
}

async function find(
  options: Options,
  { directory: parent, name }: Placed & { readonly name: string },
): Promise<InodeId> {
  const request = { parent, name, consistency: "linearizable" } as const;
  const { status } = await options.masters.call(masterApi.lookup, request, readFrom(options));
  return status.inode;
}

async function list(options: Options, directory: InodeId): Promise<string[]> {
  const request = { directory, after: undefined, limit: 100 } as const;
  const { entries } = await options.masters.call(
    masterApi.list,
    { ...request, consistency: "linearizable" },
    readFrom(options),
  );
  return entries.map(({ name }) => name);
}

/** Creates a local UFS directory with one file that identifies it. */
async function storeOf(options: Options, inode: InodeId, store: string): Promise<string> {
  const directory = join(options.directory, "stores", String(inode), store);
  await mkdir(directory, { recursive: true });
  await writeFile(join(directory, store), "");
  return `file://${directory}`;
}
