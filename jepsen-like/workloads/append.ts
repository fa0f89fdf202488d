/**
 * The "append" workload: clients append unique lines to shared files and read them whole. Reads
 * reveal the append order, which checkers/appends.ts verifies. Clients periodically switch to new
 * files to keep reads short.
 */
import { Weir } from "../../src/client/sdk.ts";
import { WeirClient } from "../../src/client/client.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { eventually } from "../../test/support/eventually.ts";
import { checkAppends } from "../checkers/appends.ts";
import type { Transaction } from "../checkers/transactions.ts";
import type { Operation } from "../history.ts";
import {
  type Answer,
  type ClientOptions,
  directoryOf,
  execute,
  type MastersWorkload,
  perform,
} from "../masters-workload.ts";

type Input =
  | { readonly kind: "append"; readonly file: string; readonly lines: readonly string[] }
  | { readonly kind: "read"; readonly file: string };
type Output =
  { readonly kind: "done" } | { readonly kind: "lines"; readonly lines: readonly string[] };
type Options = ClientOptions<Input, Output>;
type Op = Operation<Input, Output>;

const fileCount = 3;
/** How long each set of files is used. */
const stayNs = 3_000_000_000n;
const directoryName = "append";
/** Longer than any file becomes. */
const longestBytes = 2 ** 20;

export const append: MastersWorkload<Input, Output> = {
  // A shorter run would end before the first fault.
  seconds: 10,
  isWrite: ({ kind }) => kind === "append",
  run: async (options) => {
    const { client, random, config } = options;
    const name = `append-${String(client)}`;
    const weir = new Weir(await WeirClient.connect({ config, logger: silentLogger, name }));
    let stay = 0n;
    for (let i = 0; options.isRunning(); i++) {
      const present = process.hrtime.bigint() / stayNs;
      if (stay !== present && !(await makeFiles(options, present))) continue;
      stay = present;
      const file = `${String(stay)}-${String(random.below(fileCount))}`;
      if (random.below(2) === 0) await read(options, weir, file);
      else {
        // A multi-line append must be atomic.
        const count = 1 + random.below(3);
        const lines = Array.from({ length: count }, (_, j) => `${client}.${i}.${j}`);
        await perform(options, { kind: "append", file, lines }, () => appendTo(weir, file, lines));
      }
    }
    await weir.close();
  },
  lastLook: async (options, history) => {
    const { config } = options;
    const client = await WeirClient.connect({ config, logger: silentLogger, name: "append-last" });
    for (const file of new Set(history.map(({ input }) => input.file))) {
      const look = async () => (await read(options, new Weir(client), file)).kind === "ok";
      await eventually(`a final read of ${file}`, look, 60_000);
    }
    await client.close();
  },
  judge: (history) =>
    checkAppends(history.map(transactionOf)).map(({ name, explanation, transactions }) => ({
      explanation: `${name}: ${explanation}`,
      operations: transactions.map(({ operation }) => operation),
    })),
};

function transactionOf(operation: Op): Transaction & { readonly operation: Op } {
  const { input, result, client, calledNs, returnedNs } = operation;
  const key = input.file;
  const lines = result.kind === "ok" && result.output.kind === "lines" ? result.output.lines : [];
  return {
    operation,
    client,
    calledNs,
    returnedNs,
    outcome: result.kind,
    appends: input.kind === "append" ? [{ key, elements: input.lines }] : [],
    reads: input.kind === "read" && result.kind === "ok" ? [{ key, elements: lines }] : [],
  };
}

/** Creates a period's files if needed. Returns false if their existence is unconfirmed. */
async function makeFiles(options: Options, stay: bigint): Promise<boolean> {
  const parent = await directoryOf(options, directoryName);
  if (parent === undefined) return false;
  const making = Array.from({ length: fileCount }, (_, i) =>
    execute(options.session, {
      kind: "create",
      parent,
      name: `${String(stay)}-${String(i)}`,
      fileKind: "file",
      mode: 0o666,
      uid: 0,
      gid: 0,
      target: undefined,
      lease: false,
      exclusive: false,
      writeType: undefined,
    }),
  );
  return Promise.all(making).then(
    () => true,
    () => false,
  );
}

async function appendTo(
  weir: Weir,
  file: string,
  lines: readonly string[],
): Promise<Answer<Output>> {
  const handle = await weir.open(`/${directoryName}/${file}`, "a");
  try {
    await handle.write(0, Buffer.from(lines.map((line) => `${line}\n`).join("")));
  } catch (error) {
    await handle.close().catch(() => undefined);
    throw error;
  }
  await handle.close();
  return { kind: "ok", output: { kind: "done" }, position: 0 };
}

function read(options: Options, weir: Weir, file: string) {
  return perform(options, { kind: "read", file }, async (): Promise<Answer<Output>> => {
    const handle = await weir.open(`/${directoryName}/${file}`);
    try {
      const bytes = Buffer.alloc(longestBytes);
      // A single call reads a single version.
      const length = await handle.readInto(bytes, 0);
      // A trailing partial line is reported as a line that nobody wrote.
      const lines = bytes.toString("latin1", 0, length).split("\n");
      if (lines.at(-1) === "") lines.pop();
      return { kind: "ok", output: { kind: "lines", lines }, position: 0 };
    } finally {
      await handle.close();
    }
  });
}
