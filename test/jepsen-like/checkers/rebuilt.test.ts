import assert from "node:assert/strict";
import {
  checkRebuilt,
  type LineageInput,
  type LineageOutput,
} from "../../../jepsen-like/checkers/rebuilt.ts";
import { operation } from "./operations.ts";

const read = (client: number, output: string | readonly string[], version = 1) =>
  operation<LineageInput, LineageOutput>(
    ...([client, [0, 1]] as const),
    { kind: "read", path: "/f", lines: ["a", "b"] },
    typeof output === "string" ? output : { kind: "lines", lines: output, version },
  );
const isRight = (of: ReturnType<typeof read>) => checkRebuilt([of]).length === 0;

describe("the checker of recomputed files", () => {
  it("accepts a complete file, and a failure during a fault", () => {
    assert(isRight(read(0, ["a", "b"])) && isRight(read(0, "Lost")) && isRight(read(0, "?")));
  });

  it("rejects partial, doubled and missing files, and files still lost after healing", () => {
    for (const lines of [["a"], [], ["a", "b", "b"]]) assert(!isRight(read(0, lines)));
    assert(!isRight(read(0, "NotFound")) && !isRight(read(-1, "Lost")));
  });

  it("rejects a second version produced by a second attempt", () => {
    const first = read(0, ["a", "b"]);
    assert.deepEqual(checkRebuilt([first, read(1, ["a", "b"])]), []);
    assert.equal(checkRebuilt([first, read(1, ["a", "b"], 2)]).length, 1);
  });
});
