import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { forEachConcurrently } from "../../../../src/cli/commands/fs/transfer.ts";

describe("A recursive copy", () => {
  it("finishes the files in progress when the walk fails", async () => {
    async function* walk() {
      yield "file";
      throw new Error("unreadable directory");
    }
    const copied: string[] = [];
    const copy = async (name: string) => {
      copied.push(await setImmediate(name));
    };
    await assert.rejects(
      forEachConcurrently(walk(), copy, async () => undefined),
      /unreadable/,
    );
    assert.deepEqual(copied, ["file"]);
  });
});
