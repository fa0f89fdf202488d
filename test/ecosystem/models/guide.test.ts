/** Runs docs/guides/models.md with transformers, and a model from the real Hugging Face Hub. */
import assert from "node:assert/strict";
import { readFileSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { parse } from "yaml";
import type { DataSet } from "../../../src/api/schemas/data-sets.ts";
import { identityOf } from "../../../src/kubernetes/operator/dataset/identity.ts";
import {
  accessOf,
  datasetPolicyOf,
  requireAllowed,
} from "../../../src/kubernetes/operator/dataset/policy.ts";
import type { Dataset } from "../../../src/kubernetes/operator/dataset/resource.ts";
import { CountedCluster } from "../../integration/reads/counted-cluster.ts";
import { codeBlocks } from "../../support/page-commands.ts";
import { GuideShell } from "../guide-shell.ts";
import { modelsPython } from "./python.ts";

describe("The guide to models [needs: fuse] [needs: root]", function () {
  this.timeout(1_200_000);
  const world = new CountedCluster({ latencyMs: 0, quotaBytes: { MEM: 2 ** 26, SSD: 2 ** 29 } });
  let shell: GuideShell;

  before(() => {
    // Offline, transformers cannot fetch from the Hub what the mount lacks.
    shell = new GuideShell("models.md", world.cluster, { HF_HUB_OFFLINE: "1", HF_TOKEN: "" });
    symlinkSync(join(world.cluster.directory, "mnt"), join(shell.directory, "mnt"));
  });

  it("mounts and loads the chosen files of a model", async () => {
    await shell.follow("Mount a model");
    const names = (await shell.run("ls mnt/models/minilm")).split("\n");
    assert.ok(names.includes("model.safetensors") && !names.includes("README.md"), names.join());
  });

  it("loads it with transformers [needs: torch]", async () => {
    shell.addProgram("python", `'${modelsPython()}'`);
    await shell.follow("Load it");
  });

  it("keeps its generation in a sync, while the branch has the same commit", async () => {
    await shell.follow("Roll out a new version");
    const listed = JSON.parse(await shell.run("weir data-set ls /models/minilm --json")) as DataSet;
    assert.match(listed.generations.map(({ commit }) => commit).join(), /^[\da-f]{40}$/);
  });

  it("has a Dataset that its policy and the schema allow", () => {
    const [values, manifest] = codeBlocks("guides/models.md", "On Kubernetes");
    const { datasets } = parse(values!) as { datasets: object };
    const dataset = parse(manifest!.replace("name: minilm", "$&, namespace: team")) as Dataset;
    const policy = datasetPolicyOf({ "datasets.json": JSON.stringify(datasets) });
    requireAllowed(policy, identityOf(dataset), accessOf(dataset.spec, dataset.spec.options!));
    const schema = readFileSync("deploy/helm/weir/files/crds/dataset.yaml", "utf8");
    assert.match(dataset.spec.uri, RegExp(/pattern: (.*:\/\/)$/m.exec(schema)![1]!));
  });
});
