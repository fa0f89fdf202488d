/** Bugs at the edges: towards masters of other versions, and towards connections that are nobody's. */
import type { Mutant } from "./mutant.ts";

const exactlyOnce = ["test/master/state/sessions/exactly-once.test.ts"];
const rpcStrangers = ["test/rpc/transport/foreign-peers.test.ts"];
const rpc = ["test/rpc/transport/rpc.test.ts"];
const strangers = ["test/raft/host/foreign-peers.test.ts"];

export const edgeMutants: readonly Mutant[] = [
  {
    name: "stores a code that it does not know as another one",
    file: "src/rpc/protocol/command-result.ts",
    find: "return { ok: false, code, detail: reader.text() };",
    replace: "return { ok: false, code: knownCode(code), detail: reader.text() };",
    suites: exactlyOnce,
  },
  {
    name: "holds as much of first frames as is sent",
    file: "src/rpc/transport/server.ts",
    find: "for (const held of this.#strangers.values()) bytes += held;",
    replace: "for (const held of this.#strangers.values()) bytes = held;",
    suites: rpcStrangers,
  },
  {
    name: "gives a long first frame no more time than a short one",
    file: "src/rpc/transport/server.ts",
    find: "          late.refresh();\n",
    replace: "",
    suites: rpcStrangers,
  },
  {
    name: "gives a master up that has not accepted it yet, as one that fell silent",
    file: "src/rpc/transport/client.ts",
    find: "(this.#isAccepted ? silenceProbes : firstWordProbes)",
    replace: "silenceProbes",
    suites: rpc,
  },
  {
    name: "takes any number of callers that are no members",
    file: "src/raft/host/transport.ts",
    find: `else this.#bound(this.#guests, socket, "that are no members");`,
    replace: "",
    suites: strangers,
  },
  {
    name: "keeps and repeats all that a caller says of itself",
    file: "src/raft/host/transport.ts",
    find: "const why = shortened(reason, longestReason);",
    replace: "const why = reason;",
    suites: strangers,
  },
];
