/**
 * Runs the quick start's commands unchanged, with its own names and the chart's defaults. The test
 * supplies only the settings and the image, which the suite has already built and loaded.
 */
import assert from "node:assert/strict";
import { createHash, randomBytes } from "node:crypto";
import { codeBlocks, followSection, pageBlocks } from "../../support/page-commands.ts";
import { image, kubectl, run, until, waitMs } from "./support/cluster.ts";
import { Minio } from "./support/minio.ts";
import { Namespace, useNamespace } from "./support/namespace.ts";

const page = "kubernetes-quick-start.md";
const [settings, build, removal] = ["Enter your settings", "Build the image", "Remove everything"];
const namespaces = ["team", "weir", "weir-system"];

describe("The Kubernetes quick start [needs: kubernetes]", function () {
  const storage = useNamespace(this, "quick-start");
  const s3 = new Minio(storage, "YOUR_ACCESS_KEY");
  const object = "my-bucket/path/to/an/object";
  const content = randomBytes(500_000).toString("hex");
  const commands = (heading: string) => codeBlocks(page, heading, "sh").join("");
  const existing = () => kubectl("get", "namespace", ...namespaces, "--ignore-not-found");

  function shell(script: string): Promise<string> {
    const own = `IMAGE=${image().replace(/:([^:]+)$/, " TAG=$1")} ENDPOINT=http://s3.${storage.name}:9000`;
    return run(["sh", "-euc", [commands(settings), own, script].join("\n")]);
  }

  before(async () => {
    assert.equal(await existing(), "", "The test would delete namespaces that it did not create");
    storage.defer(async () => {
      if ((await existing()) === "") return;
      for (const name of namespaces) console.error(await new Namespace(name).diagnostics());
      await shell(`set +e\n${commands(removal)}`);
    });
    await s3.install();
    await s3.start("YOUR_SECRET_KEY");
    await s3.request("PUT", "my-bucket");
    await s3.request("PUT", object, content);
  });

  it("leads to a pod that reads the bucket, and removes everything but the bucket", async () => {
    const listing = await s3.request("GET", "my-bucket");
    let output = "";
    for (const heading of new Set(pageBlocks(page).map((block) => block.heading))) {
      if (heading !== build) output += await followSection(page, heading, shell);
    }
    assert.match(output, /^d.* path$/m);
    assert.match(
      output,
      new RegExp(`^${createHash("sha256").update(content).digest("hex")} `, "m"),
    );
    assert.equal(await existing(), "");
    await until("no volumes", async () => !/ (team|weir)\//.test(await kubectl("get", "pv")));
    assert.equal(await s3.request("GET", "my-bucket"), listing);
  }).timeout(6 * waitMs);
});
