/**
 * The "names" workload: clients concurrently create, look up, link, rename, set attributes on and
 * remove a few shared names, one directory per turn (turns.ts).
 */
import type { InodeId } from "../../src/lib/ids.ts";
import type { ClientCommand } from "../../src/rpc/protocol/client-commands.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import type { FileStatus } from "../../src/rpc/protocol/namespace.ts";
import {
  type Answer,
  type ClientOptions,
  execute,
  type MastersWorkload,
  orRefused,
  perform,
  readFrom,
} from "../masters-workload.ts";
import { inTurns, judgeTurns, lookAtEach, type Placed } from "../turns.ts";
import {
  type Found,
  type NamesInput,
  type NamesOutput,
  namesSpecification,
} from "./names-model.ts";

/** An operation in one of the directories. */
type Input = NamesInput & Placed;
type Options = ClientOptions<Input, NamesOutput>;

const known = ["a", "b", "c", "d"];
const attribute = "user.mark";

export const names: MastersWorkload<Input, NamesOutput> = {
  seconds: 12,
  isWrite: ({ kind }) => kind !== "find" && kind !== "read" && kind !== "list",
  run: async (options) => {
    let inodes: readonly number[] = [];
    await inTurns(options, "names", async ({ directory, acts, isNew }) => {
      if (isNew) inodes = [];
      const seen = await use(options, { ...choose(options, acts, inodes), directory });
      inodes = [...new Set([...seen.map(({ inode }) => inode), ...inodes])].slice(0, known.length);
    });
  },
  lastLook: (options, history) =>
    lookAtEach(history, (directory) => {
      const input = { kind: "list", directory } as const;
      return perform(options, input, () => answered(options, input));
    }),
  judge: (history) => judgeTurns(namesSpecification, history),
};

function choose({ random, client }: Options, i: number, inodes: readonly number[]): NamesInput {
  const name = known[random.below(known.length)]!;
  const others = known.filter((each) => each !== name);
  const to = others[random.below(others.length)]!;
  const inode = inodes[random.below(inodes.length)];
  const dice = random.below(20);
  if (dice < 5) return { kind: "make", name, maker: `${String(client)}-${String(i)}` };
  if (dice < 7) return { kind: "remove", name };
  if (dice < 11) {
    const how = (["replace", "noReplace", "exchange"] as const)[random.below(3)]!;
    return { kind: "rename", from: name, to, how };
  }
  if (dice < 13) return { kind: "find", name };
  if (dice < 14 || inode === undefined) return { kind: "list" };
  if (dice < 16) return { kind: "link", inode, name };
  if (dice < 18) return { kind: "read", inode };
  const how = dice === 18 ? "create" : "replace";
  return { kind: "mark", inode, value: `${String(client)}-${String(i)}`, how };
}

/** Performs one operation and returns the files it found. */
async function use(options: Options, input: Input): Promise<readonly Found[]> {
  const result = await perform(options, input, () => answered(options, input));
  const output = result.kind === "ok" ? result.output : undefined;
  return output?.kind === "found" ? output.found : [];
}

async function answered(options: Options, input: Input): Promise<Answer<NamesOutput>> {
  // This workload does not rely on log positions.
  return orRefused(["NotFound", "AlreadyExists", "NoData"], async () => {
    const output = await act(options, input);
    return { kind: "ok", output, position: 0 };
  });
}

async function act(options: Options, input: Input): Promise<NamesOutput> {
  const { session, masters } = options;
  const { directory } = input;
  const readOptions = readFrom(options);
  const consistency = "linearizable";
  switch (input.kind) {
    case "find": {
      const request = { parent: directory, name: input.name, consistency } as const;
      const withLayout = { ...request, withLayout: true };
      const { status } = await masters.call(masterApi.lookup, withLayout, readOptions);
      return { kind: "found", found: [foundAt(input.name, status)] };
    }
    case "list": {
      const request = { directory, after: undefined, limit: 100, consistency } as const;
      const { entries } = await masters.call(masterApi.list, request, readOptions);
      return {
        kind: "found",
        found: entries.map(({ name, status: { inode } }) => ({ name, inode })),
      };
    }
    case "read": {
      const request = { inode: input.inode as InodeId, name: attribute, consistency } as const;
      const { value } = await masters.call(masterApi.getXattr, request, readOptions);
      return { kind: "value", value: Buffer.from(value).toString() };
    }
    case "make":
    case "remove":
    case "link":
    case "rename":
    case "mark": {
      const { status } = await execute(session, commandOf(input));
      if (input.kind !== "make") return { kind: "done" };
      return { kind: "found", found: [foundAt(input.name, status!)] };
    }
  }
}

function commandOf(
  input: Exclude<Input, { readonly kind: "find" | "list" | "read" }>,
): ClientCommand {
  const { directory } = input;
  switch (input.kind) {
    case "make":
      return {
        kind: "create",
        parent: directory,
        name: input.name,
        fileKind: "file",
        mode: 0o644,
        uid: 0,
        gid: 0,
        target: undefined,
        lease: false,
        exclusive: true,
        writeType: "MUST_CACHE",
      };
    case "remove":
      return { kind: "unlink", parent: directory, name: input.name, held: false };
    case "link":
      return { kind: "link", inode: input.inode as InodeId, parent: directory, name: input.name };
    case "rename":
      return {
        kind: "rename",
        sourceParent: directory,
        sourceName: input.from,
        targetParent: directory,
        targetName: input.to,
        noReplace: input.how === "noReplace",
        exchange: input.how === "exchange",
      };
    case "mark":
      return {
        kind: "setXattr",
        inode: input.inode as InodeId,
        name: attribute,
        value: Buffer.from(input.value),
        how: input.how,
      };
  }
}

function foundAt(name: string, { inode, nlink }: FileStatus): Found {
  return { name, inode, links: nlink };
}
