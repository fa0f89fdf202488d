/** Goes back to the best run of a pipeline after its inputs and all copies of its model are gone. */
import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { LineageRun } from "../../src/api/schemas/history.ts";
import { JobScene, stores } from "./job-scene.ts";

const pipeline = `
params: { rate: 1, tally: unset }
defaults: { env: { TALLY: "\${params.tally}" } }
jobs:
  prepare:
    in: [/lab/raw, /lab/labels]
    out: /lab/out/features/
    run: 'cat $WEIR_IN_0/* > $WEIR_OUT_0/x; cp $WEIR_IN_1 $WEIR_OUT_0/y'
  train:
    in: [/lab/out/features, /lab/seed]
    out: /lab/out/model
    run: [sh, train.sh, "\${params.rate}"]
  evaluate:
    in: [/lab/out/model, "/lab/test/*.csv"]
    out: /lab/out/report
    metrics: /lab/out/metrics.json
    run: [sh, evaluate.sh]
`;
const train = `echo $1 >> $TALLY
(echo $1; cat $WEIR_IN_0/x $WEIR_IN_0/y $WEIR_IN_1 | sha256sum) > $WEIR_OUT_0
`;
const evaluate = `cat $WEIR_IN_0 $WEIR_IN_1 > $WEIR_OUT_0
awk 'NR == 1 { print "{\\"accuracy\\": " 0.9 - ($1 - 0.1) ^ 2 "}" }' $WEIR_IN_0 > $WEIR_OUT_1
`;

for (const [name, start] of Object.entries(stores)) {
  describe(`An experiment on ${name}`, function () {
    this.timeout(120_000);
    const scene = new JobScene(start);
    const local = (file: string) => join(scene.cluster.directory, file);

    it("comes back with the same bytes after its inputs and its model are gone", async () => {
      const bucket = await scene.bucket("/lab");
      for (const key of ["raw/a", "raw/b", "labels", "test/1.csv"])
        await bucket.put(key, `${key}\n`);
      await bucket.mount();
      await scene.admin.mkdir("/lab/out");
      await scene.admin.writeFile("/lab/seed", Buffer.from("42\n"));
      const files = { "pipeline.yaml": pipeline, "train.sh": train, "evaluate.sh": evaluate };
      for (const [file, content] of Object.entries(files)) await writeFile(local(file), content);
      const outputs = () =>
        Promise.all(["model", "report"].map((each) => scene.read(`/lab/out/${each}`)));
      const results = new Map<string, string[]>();
      for (const rate of ["0.01", "0.1", "0.5"]) {
        const params = ["--param", `rate=${rate}`, "--param", `tally=${local("tally")}`];
        await scene.json("repro", "--file", local("pipeline.yaml"), ...params);
        results.set(rate, await outputs());
      }

      const log = ["lineage", "log", "evaluate", "--sort", "accuracy", "--limit", "1"];
      const [best] = await scene.json<LineageRun[]>(...log);
      assert.deepEqual([best!.params["rate"], best!.metrics["accuracy"]], ["0.1", 0.9]);

      await scene.json("lineage", "recover", "/lab/out", "--persist");
      await scene.untilWritten();
      await bucket.put("raw/a", "overwritten\n");
      await bucket.put("raw/c", "added\n");
      await bucket.put("seed", "43\n");
      for (const key of ["raw/b", "labels", "test/1.csv"]) await bucket.remove(key);
      // Remove all versions of all outputs, kept ones included, and all caches.
      for (const { Key, VersionId } of await bucket.versions()) {
        if (!/^(raw\/|test\/|labels$|seed$|out\/$)/.test(Key!))
          await bucket.remove(Key!, VersionId);
      }
      await scene.cluster.replaceWorkers();
      await writeFile(local("train.sh"), "exit 1");

      await scene.json("lineage", "checkout", String(best!.id));
      assert.deepEqual(await outputs(), results.get("0.1"));
      assert.equal(await bucket.get("out/model"), results.get("0.1")![0]);
      assert.equal(await readFile(local("tally"), "utf8"), "0.01\n0.1\n0.5\n0.1\n");
      assert.deepEqual(
        [await scene.read("/lab/raw/a"), await scene.read("/lab/seed"), await bucket.get("seed")],
        ["overwritten\n", "43\n", "43\n"],
      );
      await assert.rejects(scene.read("/lab/labels"), { code: "NotFound" });
      assert.equal((await scene.json<LineageRun[]>("lineage", "log", "evaluate")).length, 3);
    });
  });
}
