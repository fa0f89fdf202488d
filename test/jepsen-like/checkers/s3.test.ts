import assert from "node:assert/strict";
import { checkObjects, type S3Input, type S3Output } from "../../../jepsen-like/s3/checker.ts";

type Step = readonly [S3Input, S3Output | "unknown"];

const name = { Bucket: "b", Key: "k" };
const version = (md5: string) => ({ md5, etag: md5 });
const put = (md5: string, output: Step[1] = "done", expected?: string): Step => [
  { kind: "put", ...name, version: version(md5), expected },
  output,
];
const get = (output: S3Output): Step => [{ kind: "get", ...name }, output];
const remove: Step = [{ kind: "delete", ...name }, "done"];

function violationCount(steps: readonly Step[]): number {
  return checkObjects(
    steps.map(([input, output], i) => ({
      client: 0,
      calledNs: BigInt(2 * i),
      returnedNs: BigInt(2 * i + 1),
      input,
      result:
        output === "unknown" ? { kind: output, code: "" } : { kind: "ok", output, position: 0 },
    })),
  ).length;
}

describe("The checker of the s3 workload", () => {
  it("accepts either outcome of an unacknowledged PUT", () => {
    for (const seen of ["a", "b"]) {
      const steps = [put("a", "done", "absent"), put("b", "unknown"), get(version(seen))];
      assert.equal(violationCount([...steps, put("c", "refused", "x"), remove, get("absent")]), 0);
    }
  });

  const wrong: Record<string, Step[]> = {
    "a missing object": [get("absent")],
    "an object destroyed by an unacknowledged PUT": [put("b", "unknown"), get("lost")],
    "a stale read": [put("b"), get(version("a"))],
    "a changed ETag": [get({ md5: "a", etag: "x" })],
    "a second exclusive PUT": [put("b", "done", "absent")],
    "a refusal although the condition held": [put("b", "refused", "a")],
    "a lost part": [[{ kind: "complete", ...name, version: version("b") }, "lost"]],
    "a deleted object in the UFS": [remove, [{ kind: "readUfs", ...name }, { md5: "a" }]],
  };
  for (const [title, steps] of Object.entries(wrong)) {
    it(`finds ${title}`, () => assert.equal(violationCount([put("a"), ...steps]), 1));
  }
});
