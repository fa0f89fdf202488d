/**
 * The "register" workload: create, compare-and-swap and delete on a value stored in extended
 * attributes. `user.value` holds the value, and `user.is-VALUE` exists while it is current.
 * Removing that marker in an atomic request implements the comparison.
 */
import type { ClientCommand } from "../../src/rpc/protocol/client-commands.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import type { Specification } from "../linearizability.ts";
import {
  type Answer,
  type ClientOptions,
  executeAll,
  type MastersWorkload,
  orRefused,
  perform,
  readFrom,
  type Refused,
} from "../masters-workload.ts";
import { inTurns, judgeTurns, lookAtEach, type Placed } from "../turns.ts";

export type RegisterInput =
  | { readonly kind: "create"; readonly value: string }
  | { readonly kind: "swap"; readonly from: string; readonly to: string }
  | { readonly kind: "clear"; readonly from: string }
  /** Reads either the attribute's value or the marker names. */
  | { readonly kind: "read"; readonly by: "value" | "names" };

export type RegisterOutput =
  | Refused
  | { readonly kind: "done" }
  /** More than one value is always a violation. */
  | { readonly kind: "values"; readonly values: readonly string[] };

type Input = RegisterInput & Placed;
type Options = ClientOptions<Input, RegisterOutput>;

const known = ["1", "2", "3"];
const holder = "user.value";
const prefix = "user.is-";

/** The state is the value, or nothing. */
export const registerSpecification: Specification<string, RegisterInput, RegisterOutput> = {
  initial: "",
  step: (state, input, output) => {
    const { answer, after } = act(state, input);
    return output === undefined || wordOf(output) === wordOf(answer) ? after : undefined;
  },
  keyOf: (state) => state,
};

export const register: MastersWorkload<Input, RegisterOutput> = {
  // Includes 4 s without faults.
  seconds: 15,
  isWrite: ({ kind }) => kind !== "read",
  run: async (options) => {
    /** The last value that this client observed. */
    let seen = "";
    await inTurns(options, "register", async ({ directory, isNew }) => {
      if (isNew) seen = "";
      const input = { ...choose(options, seen), directory };
      const result = await use(options, input);
      const output = result.kind === "ok" ? result.output : undefined;
      if (output?.kind === "values") seen = output.values.join();
      else if (output?.kind === "done") seen = act(seen, input).after;
    });
  },
  lastLook: (options, history) =>
    lookAtEach(history, (directory) => use(options, { kind: "read", by: "names", directory })),
  judge: (history) => judgeTurns(registerSpecification, history),
};

function act(
  state: string,
  input: RegisterInput,
): { readonly answer: RegisterOutput; readonly after: string } {
  const refused = (code: string) => ({ answer: { kind: "refused", code }, after: state }) as const;
  const done = (after: string) => ({ answer: { kind: "done" }, after }) as const;
  switch (input.kind) {
    case "create":
      return state === "" ? done(input.value) : refused("AlreadyExists");
    case "swap":
      return state === input.from ? done(input.to) : refused("NoData");
    case "clear":
      return state === input.from ? done("") : refused("NoData");
    case "read":
      if (state === "" && input.by === "value") return refused("NoData");
      return { answer: { kind: "values", values: state === "" ? [] : [state] }, after: state };
  }
}

function wordOf(output: RegisterOutput): string {
  if (output.kind === "refused") return output.code;
  return output.kind === "values" ? `values ${output.values.join()}` : "done";
}

function choose({ random }: Options, seen: string): RegisterInput {
  const value = known[random.below(known.length)]!;
  const from = seen === "" ? value : seen;
  const dice = random.below(10);
  if (dice < 4) return { kind: "read", by: dice < 2 ? "value" : "names" };
  if (dice < 5) return { kind: "clear", from };
  if (dice < 6 || seen === "") return { kind: "create", value };
  return { kind: "swap", from, to: value };
}

function use(options: Options, input: Input) {
  return perform(options, input, () =>
    orRefused(["AlreadyExists", "NoData"], () => answered(options, input)),
  );
}

async function answered(options: Options, input: Input): Promise<Answer<RegisterOutput>> {
  const { session, masters } = options;
  const { directory: inode } = input;
  const consistency = "linearizable";
  if (input.kind !== "read") {
    const { position } = await executeAll(session, commandsOf(input));
    return { kind: "ok", position, output: { kind: "done" } };
  }
  const position = 0;
  if (input.by === "value") {
    const request = { inode, name: holder, consistency } as const;
    const { value } = await masters.call(masterApi.getXattr, request, readFrom(options));
    const values = [Buffer.from(value).toString()];
    return { kind: "ok", position, output: { kind: "values", values } };
  }
  const { names } = await masters.call(
    masterApi.listXattrs,
    { inode, consistency },
    readFrom(options),
  );
  const values = names.flatMap((name) =>
    name.startsWith(prefix) ? [name.slice(prefix.length)] : [],
  );
  return { kind: "ok", position, output: { kind: "values", values } };
}

/** A command that can fail follows one that cannot, which exercises rollback. */
function commandsOf(input: Exclude<Input, { readonly kind: "read" }>): readonly ClientCommand[] {
  const { directory: inode } = input;
  const set = (name: string, value: string, how: "create" | "replace"): ClientCommand => ({
    kind: "setXattr",
    inode,
    name,
    how,
    value: Buffer.from(value),
  });
  const remove = (name: string): ClientCommand => ({ kind: "removeXattr", inode, name });
  switch (input.kind) {
    case "create":
      return [set(prefix + input.value, "", "create"), set(holder, input.value, "create")];
    case "swap":
      return [
        set(holder, input.to, "replace"),
        remove(prefix + input.from),
        set(prefix + input.to, "", "create"),
      ];
    case "clear":
      return [remove(holder), remove(prefix + input.from)];
  }
}
