/**
 * The "bank" workload: coins are files, accounts are directories, and a transfer is a rename. Each
 * coin is always in exactly one account, so the total never changes.
 *
 * Each bank lasts one turn (turns.ts). The client that creates it populates it and marks it open.
 */
import { sleep } from "../../src/lib/clock.ts";
import { hasCode } from "../../src/lib/errors.ts";
import type { InodeId } from "../../src/lib/ids.ts";
import type { ClientCommand } from "../../src/rpc/protocol/client-commands.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import type { Specification } from "../linearizability.ts";
import {
  type Answer,
  type ClientOptions,
  execute,
  executeAll,
  type MastersWorkload,
  orRefused,
  outOfOrder,
  perform,
  readFrom,
  type Refused,
} from "../masters-workload.ts";
import { inTurns, judgeTurns, longStayNs, lookAtEach, type Placed, type Turn } from "../turns.ts";

export type BankInput =
  | { readonly kind: "move"; readonly coin: number; readonly from: string; readonly to: string }
  | { readonly kind: "look"; readonly account: string };

export type BankOutput =
  | Refused
  | { readonly kind: "done" }
  /** In ascending order. */
  | { readonly kind: "coins"; readonly coins: readonly number[] };

type Input = BankInput & Placed;
type Options = ClientOptions<Input, BankOutput>;
type Accounts = ReadonlyMap<string, InodeId>;

const names = ["a", "b", "c"];
const coins = [0, 1, 2, 3, 4, 5];
const opened = "user.open";
const openingMs = 5;

/** The state has one letter per coin, which names the coin's account. */
export const bankSpecification: Specification<string, BankInput, BankOutput> = {
  initial: coins.map(firstAccountOf).join(""),
  step: (state, input, output) => {
    if (input.kind === "look") {
      if (output === undefined) return state;
      const held = coins.filter((coin) => state[coin] === input.account);
      return output.kind === "coins" && output.coins.join() === held.join() ? state : undefined;
    }
    const { coin, from, to } = input;
    const isPresent = state[coin] === from;
    if (output !== undefined && output.kind !== (isPresent ? "done" : "refused")) return undefined;
    return isPresent ? state.slice(0, coin) + to + state.slice(coin + 1) : state;
  },
  keyOf: (state) => state,
};

export const bank: MastersWorkload<Input, BankOutput> = {
  // Includes 4 s without faults.
  seconds: 15,
  isWrite: ({ kind }) => kind === "move",
  run: async (options) => {
    let accounts: Accounts | undefined;
    /** Where each coin was when this client last saw it. */
    let places = new Map<number, string>();
    const act = async ({ directory, isNew }: Turn) => {
      if (isNew) {
        places = new Map();
        accounts = undefined;
      }
      accounts ??= await enter(options, directory);
      if (accounts === undefined) return;
      const input = { ...choose(options, places), directory };
      const result = await use(options, accounts, input);
      const output = result.kind === "ok" ? result.output : undefined;
      if (output?.kind === "done" && input.kind === "move") places.set(input.coin, input.to);
      if (output?.kind === "coins" && input.kind === "look") {
        for (const coin of output.coins) places.set(coin, input.account);
      }
    };
    await inTurns(options, "bank", act, longStayNs);
  },
  lastLook: async (options, history) => {
    for (const account of names) {
      await lookAtEach(history, async (directory) => {
        const accounts = await accountsIn(options, directory);
        return use(options, accounts, { kind: "look", account, directory });
      });
    }
  },
  judge: (history) => judgeTurns(bankSpecification, history),
};

function firstAccountOf(coin: number): string {
  return names[coin % names.length]!;
}

function choose({ random }: Options, places: ReadonlyMap<number, string>): BankInput {
  const account = () => names[random.below(names.length)]!;
  if (random.below(3) === 0) return { kind: "look", account: account() };
  const coin = random.below(coins.length);
  const from = places.get(coin) ?? account();
  const others = names.filter((name) => name !== from);
  return { kind: "move", coin, from, to: others[random.below(others.length)]! };
}

function use(options: Options, accounts: Accounts, input: Input) {
  return perform(options, input, () =>
    orRefused(["NotFound"], () => answered(options, accounts, input)),
  );
}

async function answered(
  options: Options,
  accounts: Accounts,
  input: Input,
): Promise<Answer<BankOutput>> {
  if (input.kind === "look") {
    const directory = accounts.get(input.account)!;
    const held = (await list(options, directory)).map(({ name }) => Number(name));
    return { kind: "ok", position: 0, output: { kind: "coins", coins: held } };
  }
  const [sourceName, targetName] = [String(input.coin), String(input.coin)];
  const { position } = await execute(options.session, {
    kind: "rename",
    sourceParent: accounts.get(input.from)!,
    sourceName,
    targetParent: accounts.get(input.to)!,
    targetName,
    noReplace: true,
  });
  return { kind: "ok", position, output: { kind: "done" } };
}

/** Returns the bank's accounts, or undefined if it is not open yet. Creates it if needed. */
async function enter(options: Options, directory: InodeId): Promise<Accounts | undefined> {
  const { session, masters, client } = options;
  const mark = (name: string): ClientCommand => ({
    kind: "setXattr",
    inode: directory,
    name,
    how: "create",
    value: Buffer.from(String(client)),
  });
  try {
    const isOpener = await execute(session, mark("user.opener")).catch((error: unknown) => {
      if (hasCode(error, "AlreadyExists")) return undefined;
      throw error;
    });
    if (isOpener !== undefined) {
      await executeAll(
        session,
        names.map((name) => making("directory", directory, name)),
      );
      const accounts = await accountsIn(options, directory);
      const files = coins.map((coin) =>
        making("file", accounts.get(firstAccountOf(coin))!, String(coin)),
      );
      await executeAll(session, [...files, mark(opened)]);
      return accounts;
    }
    const request = { inode: directory, name: opened, consistency: "linearizable" } as const;
    await masters.call(masterApi.getXattr, request, readFrom(options));
    return await accountsIn(options, directory);
  } catch (error) {
    // The bank is not open yet, and never will be if its creator was cut off.
    if (hasCode(error, "NoData", ...outOfOrder)) {
      await sleep(openingMs);
      return undefined;
    }
    throw error;
  }
}

function making(fileKind: "directory" | "file", parent: InodeId, name: string): ClientCommand {
  return {
    kind: "create",
    parent,
    name,
    fileKind,
    mode: 0o755,
    uid: 0,
    gid: 0,
    target: undefined,
    lease: false,
    exclusive: true,
    writeType: undefined,
  };
}

async function accountsIn(options: Options, directory: InodeId): Promise<Accounts> {
  const entries = await list(options, directory);
  return new Map(entries.map(({ name, status }) => [name, status.inode]));
}

async function list(options: Options, directory: InodeId) {
  const request = { directory, after: undefined, limit: 100 } as const;
  const { entries } = await options.masters.call(
    masterApi.list,
    { ...request, consistency: "linearizable" },
    readFrom(options),
  );
  return entries;
}
