/** Bugs of block streams: credit, silence, how much is read for what is asked, and the way into NATS. */
import type { Mutant } from "./mutant.ts";

const protocol = ["test/blocks/protocol.test.ts"];
const amplification = ["test/worker/read/read-amplification.test.ts"];
const replicas = ["test/client/read/replica-choice.test.ts"];
const access = ["test/blocks/nats-access.test.ts"];

export const streamMutants: readonly Mutant[] = [
  {
    name: "grants a reader's sender more only when it has nothing left",
    file: "src/blocks/read-stream.ts",
    find: "grantedTo - nextOffset < smallestChunkBytes",
    replace: "grantedTo === nextOffset",
    suites: protocol,
  },
  {
    name: "lets streams that wait for other workers take all places",
    file: "src/blocks/credit.ts",
    find: "this.#options.streams >> at",
    replace: "this.#options.streams",
    suites: protocol,
  },
  {
    name: "takes its own standing still for a worker's silence",
    file: "src/blocks/client-stream.ts",
    find: "if (lateMs > this.#tickMs) this.#heardAt += lateMs;",
    replace: "",
    suites: protocol,
  },
  {
    name: "reads on for a reader that has stalled",
    file: "src/blocks/serve-read.ts",
    find: "await window.has(Math.min(endOffset - offset, smallestChunkBytes));",
    replace: "",
    suites: protocol,
  },
  {
    name: "loads a whole block for a small read",
    file: "src/worker/read/block-demand.ts",
    find: "if (blockLength <= smallBlockBytes) return true;",
    replace: "return true;",
    suites: amplification,
  },
  {
    name: "never caches a block of which the same part is read again and again",
    file: "src/worker/read/block-demand.ts",
    find: "if (demand.bytes >= blockLength * worthwhilePart) return true;",
    replace: "",
    suites: amplification,
  },
  {
    name: "fetches far more than a random read asks",
    file: "src/client/read/read-ahead.ts",
    find: "const pageBytes = 16 * 1024;",
    replace: "const pageBytes = 128 * 1024;",
    suites: amplification,
  },
  {
    name: "reads the same copy always",
    file: "src/client/read/replica-choice.ts",
    find: "lot: random.below(2 ** 30),",
    replace: "lot: worker,",
    suites: replicas,
  },
  {
    name: "races all copies of an overloaded cluster",
    file: "src/client/read/replica-choice.ts",
    find: "if (this.#saved < 1) return false;",
    replace: "",
    suites: replicas,
  },
  {
    name: "leaves the slower copy to send on",
    file: "src/blocks/hedged-read.ts",
    find: 'slower.cancel(slower === preferred ? "late" : "done");',
    replace: "",
    suites: replicas,
  },
  {
    name: "goes on without TLS where it was asked for",
    file: "src/blocks/nats-access.ts",
    find: "...(hasTls ? { tls: await trust(access) } : {}),",
    replace: "",
    suites: access,
  },
  {
    name: "holds up a client for as long as a disk hangs",
    file: "src/blocks/server-stream.ts",
    find: "} else if (now > this.#dueAt) {",
    replace: "} else if (this.#dueAt < 0) {",
    suites: protocol,
  },
];
