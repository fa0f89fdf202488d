import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

describe("The image's licence notices", () => {
  for (const [program, argument] of Object.entries({
    "nats-server": "NATS_VERSION",
    helm: "HELM_VERSION",
  })) {
    it(`are those of its version of ${program}`, () => {
      const dockerfile = readFileSync("Dockerfile", "utf8");
      const version = new RegExp(`^ARG ${argument}=(.+)`, "m").exec(dockerfile)![1]!;
      const [title] = readFileSync(`licenses/${program}.txt`, "utf8").split("\n", 1);
      assert.ok(title!.endsWith(` ${program} ${version}`), "run: sh scripts/go-licenses.sh");
    });
  }
});
