import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import type { V1NetworkPolicy } from "@kubernetes/client-node";
import { build } from "esbuild";
import { parse } from "yaml";
import { codeBlocks } from "../../support/page-commands.ts";
import { image, until } from "./support/cluster.ts";
import { useNamespace } from "./support/namespace.ts";
import { installWeir, mergeValues, type Release, type Values } from "./support/release.ts";

describe("the Kubernetes job engine [needs: kubernetes]", function () {
  const namespace = useNamespace(this, "engine", "baseline");

  it("passes the engine contract, and handles disruptions and wrong settings", async () => {
    const suite = join(import.meta.dirname, "jobs/engine-suite");
    await namespace.apply(readFileSync(`${suite}.yaml`, "utf8").replaceAll("$IMAGE", image()));
    const { outputFiles } = await build({
      entryPoints: [`${suite}.ts`],
      bundle: true,
      packages: "external",
      platform: "node",
      format: "esm",
      write: false,
    });
    await namespace.wait("pod/suite");
    const command = ["sh", "-c", "cat > suite.mjs && node --test-reporter=spec suite.mjs"];
    const report = await namespace.exec("suite", command, outputFiles[0]!.text);
    assert.match(report, /✔ leaves no pods/);
  });
});

describe("lineage jobs of a Helm release [needs: kubernetes]", function () {
  const namespace = useNamespace(this, "jobs");
  const worker = "weir-worker-0";
  let release: Release;

  before(async () => {
    const guide = parse(codeBlocks("operations/jobs.md", "With the Helm chart")[0]!) as Values;
    const volume = { storageClass: "", accessMode: "ReadWriteMany" };
    const values = mergeValues(guide, { jobs: { image: image(), volume } });
    release = await installWeir(namespace, { values });
  });

  it("run recorded code in an isolated pod, and publish a directory", async () => {
    const script = `#!/bin/sh -e
      [ ! -e /var/run/secrets/kubernetes.io ] && [ ! -e /etc/weir/certs/secret ] || exit 9
      mkdir -p "$2/deep" cache/entry && sort "$1" > "$2/deep/sorted" && chmod 555 cache`;
    await release.exec(["sh", "-c", "cat > /tmp/sort.sh && chmod +x /tmp/sort.sh"], script);
    await release.shell(`cd /tmp
      printf 'b\\na\\n' > words
      weir fs put words /words
      weir run --name sort --in /words --out /parts/ -- ./sort.sh {in} {out}
      rm sort.sh`);
    assert.equal(await release.weir("fs", "cat", "/parts/deep/sorted"), "a\nb\n");
  });

  it("recompute an output after its script was deleted", async () => {
    await release.weir("lineage", "invalidate", "sort");
    assert.equal(await release.weir("fs", "cat", "/parts/deep/sorted"), "a\nb\n");
  });

  it("record their image, and may choose only those that the chart allows", async () => {
    assert((await release.weir("lineage", "show", "sort")).includes(`${image()} (the default`));
    const refused = release.weir("run", "--image=other", "--out=/no", "--stdout", "--", "true");
    await assert.rejects(refused, /allowed images are ".*", "example.com\/ml\/\*"/);
  });

  it("are under the network policy, and are retried if their pod is deleted", async () => {
    const { spec } = await namespace.get<V1NetworkPolicy>("networkpolicy/weir-jobs");
    assert.deepEqual(spec, {
      podSelector: { matchLabels: { "weir.io/job-of": "weir" } },
      policyTypes: ["Ingress", "Egress"],
    });
    const waitingPod = (except?: string) =>
      until("a job to start", async () => {
        for (const { metadata } of await namespace.pods("weir.io/job-of=weir")) {
          if (metadata!.name === except) continue;
          await namespace.shell(metadata!.name!, "test -e /tmp/waiting");
          return metadata!.name;
        }
        return undefined;
      });
    const disrupt = async () => {
      const first = await waitingPod();
      await namespace.kubectl("delete", "pod", first, "--wait=false");
      // The pod can end before kubectl has the exit status.
      await namespace.shell(await waitingPod(first), "rm /tmp/waiting").catch(() => undefined);
    };
    const script = 'touch /tmp/waiting; while [ -e /tmp/waiting ]; do sleep 1; done; cat "$0"/*/*';
    const files = ["--in", "/parts/", "--out", "/joined", "--stdout"];
    await Promise.all([release.weir("run", ...files, "--", "sh", "-c", script, "{in}"), disrupt()]);
    assert.equal(await release.weir("fs", "cat", "/joined"), "a\nb\n");
  });

  it("leave no pods or files, even in read-only directories", async () => {
    await until("no pods", async () => (await namespace.pods("weir.io/job")).length === 0);
    const files = () => namespace.shell(worker, "find /var/tmp/weir/worker-* -mindepth 1");
    await until("an empty scratch directory", async () => (await files()) === "");
  });
});
