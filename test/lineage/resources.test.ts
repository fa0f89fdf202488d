import assert from "node:assert/strict";
import { join } from "node:path";
import { detectGpus, GpuPool } from "../../src/lineage/gpus.ts";
import { installedPackages } from "../../src/lineage/installed-packages.ts";
import { maxPackagesBytes, packagesOf } from "../../src/rpc/protocol/lineage/job-runtime.ts";
import type { RunJobTask } from "../../src/rpc/protocol/tasks.ts";
import { runtimeOf } from "../../src/worker/jobs/runtime.ts";
import { engineWith, runnerOn } from "../contract/engine.ts";
import { writeFiles } from "../support/local-files.ts";
import { shellJob } from "../support/shell-job.ts";
import { withTempDir } from "../support/temp-dir.ts";

describe("a host's GPUs", () => {
  it("are those that the driver lists and the worker may use", () =>
    withTempDir(async (root) => {
      const listed = (bus: string, id: string, minor: number) => ({
        [`proc/driver/nvidia/gpus/0000:${bus}:00.0/information`]: `Model: \t\t Tesla T4\nGPU UUID: \t ${id}\nDevice Minor: \t ${minor}\n`,
      });
      const driver = {
        ...listed("1a", "GPU-aa", 2),
        ...listed("2b", "GPU-bb", 1),
        ...listed("3c", "GPU-cc", 0),
      };
      await writeFiles(root, { ...driver, "dev/nvidia0": "", "dev/nvidia2": "" });
      const first = { id: "GPU-aa", device: join(root, "dev/nvidia2") };
      const last = { id: "GPU-cc", device: join(root, "dev/nvidia0") };
      assert.deepEqual(await detectGpus(undefined, root), [first, last]);
      assert.deepEqual(await detectGpus("1", root), [last]);
      assert.deepEqual(await detectGpus("GPU-a", root), [first]);
      assert.deepEqual(await detectGpus("", root), []);
    }));

  it("include one that has a UUID only while its device is open", () =>
    withTempDir(async (root) => {
      const show = (uuid: string) =>
        writeFiles(root, {
          "proc/driver/nvidia/gpus/0000:1a:00.0/information": `${uuid}Device Minor: \t 0\n`,
        });
      for (const idle of ["", "GPU UUID: \t GPU-????????-????-????-????-????????????\n"]) {
        await show(idle);
        const found = await detectGpus(undefined, root, async () => {
          await show("GPU UUID: \t GPU-aa\n");
          return { [Symbol.asyncDispose]: () => show(idle) };
        });
        assert.deepEqual(found, [{ id: "GPU-aa", device: join(root, "dev/nvidia0") }]);
      }
    }));

  it("go to one job at a time, even from two workers", async () => {
    const gpus = ["a", "b"].map((id) => ({ id, device: `/dev/test-${process.pid}-${id}` }));
    const [one, two] = [new GpuPool(gpus), new GpuPool(gpus)];
    const { signal } = new AbortController();
    const none = await one.take(0, { signal });
    assert.deepEqual([none!.variables["CUDA_VISIBLE_DEVICES"], none!.devices], ["", []]);
    const first = await one.take(1, { signal });
    const cancel = new AbortController();
    assert.equal(
      await two.take(2, { signal: cancel.signal, onWait: () => cancel.abort() }),
      undefined,
    );
    const both = await two.take(2, { signal, onWait: () => first!.release() });
    both!.release();
    assert.equal(both!.variables["CUDA_VISIBLE_DEVICES"], "a,b");
  });
});

describe("a job's image", () => {
  const settings = { kind: "kubernetes", claim: "c", image: "base:2", images: ["base:1", "ml/*"] };
  async function imageOf(image?: string, formerImage?: string) {
    const task = { job: shellJob("true", { image }), formerImage } as RunJobTask;
    const runner = runnerOn(engineWith(settings));
    return (await runtimeOf(task, { runner, isolationProblem: undefined }))?.image;
  }

  it("is one that the admin allows", async () => {
    assert.deepEqual([await imageOf(), await imageOf("ml/torch:3")], ["base:2", "ml/torch:3"]);
    const message = /allowed images are "base:2", "base:1", "ml\/\*"/;
    for (const image of ["base:3", "ml/a/b", "evil.com/ml/torch"])
      await assert.rejects(imageOf(image), { code: "NotSupported", message });
  });

  it("is the former default in a rerun, while that is allowed", async () => {
    assert.equal(await imageOf(undefined, "base:1"), "base:1");
    assert.equal(await imageOf(undefined, "base:0"), "base:2");
  });
});

describe("the packages of an environment", () => {
  const listing = (site: readonly string[], conda?: readonly string[]) =>
    installedPackages("/e", (path) =>
      Promise.resolve(
        {
          "/e/lib": ["python3.1", "python3.15"],
          "/e/conda-meta": conda,
          "/e/lib/python3.15/site-packages": site,
        }[path],
      ),
    );

  it("come from pip's and conda's records", async () => {
    const site = [
      "scikit_learn-1.7.dist-info",
      "old-0.1-py3.15.egg-info",
      "torch-2.9+cu130.dist-info",
      "torch",
    ];
    const conda = [
      "history",
      "python-3.15.1-h1_0.json",
      "scikit-learn-1.6-py_0.json",
      "samtools-1.22-h9.json",
    ];
    assert.deepEqual(packagesOf({ packages: await listing(site, conda) }), {
      old: "0.1",
      python: "3.15.1",
      samtools: "1.22",
      "scikit-learn": "1.7",
      torch: "2.9+cu130",
    });
    assert.equal(await installedPackages("/none"), undefined);
  });

  it("have a bounded size, and still show a change beyond it", async () => {
    const many = Array.from({ length: 5000 }, (_, i) => `package${i}-1.0.dist-info`);
    const [before, after] = await Promise.all(
      [1, 2].map((i) => listing([...many, `z-${i}.dist-info`])),
    );
    assert(before!.length <= maxPackagesBytes);
    assert.notEqual(before, after);
  });
});
