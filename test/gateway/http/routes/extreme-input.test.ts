/** Requests that are valid but for one extreme field. Random generation rarely produces them. */
import assert from "node:assert/strict";
import { mkdir } from "node:fs/promises";
import { AdminApi } from "./admin-api.ts";

const huge = Number.MAX_SAFE_INTEGER;
const texts = ["", "\0", "\ud800", "[z-a]", "../..", "x".repeat(200_000)];

describe("An extreme value causes no server error", function () {
  this.timeout(120_000);
  const api = new AdminApi({ workers: 1 });
  const errors: string[] = [];
  const send = async (request: string, json?: unknown) => {
    const response = await api.send(request, json);
    const text = await response.text();
    const shown = `${request} ${JSON.stringify(json ?? "").slice(0, 200)}: ${text.slice(0, 300)}`;
    if (response.status >= 500) errors.push(shown);
    return response.ok ? (JSON.parse(text) as { id: number }) : undefined;
  };
  const each = (keys: string[], values: unknown[]) =>
    keys.flatMap((key) => values.map((value) => ({ [key]: value })));
  const maps = texts.flatMap((text) => [{ [text]: "a" }, { a: text }]);

  it("in a mount, a data job or a policy", async () => {
    const layers = ["hot", "cold"].map((name) => ({
      name,
      uri: `file://${api.cluster.directory}/${name}`,
    }));
    for (const { uri } of layers) await mkdir(new URL(uri));
    await api.ok("POST /mounts", { path: "/u", layers, writeLayer: "hot" });
    await api.client.writeFile("/u/f", Buffer.from("x"), { writeType: "THROUGH" });
    for (const set of maps) await send("PATCH /mounts?path=/u", { set });
    const common = [...each(["pattern"], texts), { bytesPerSecond: huge }];
    for (const fields of [...common, ...each(["replicas"], [2, huge])]) {
      await send("POST /data-jobs", { kind: "replicate", replicas: 1, path: "/u", ...fields });
    }
    for (const fields of [...common, ...each(["everyMs", "olderThanMs", "minSizeBytes"], [huge])]) {
      await send("PUT /migration-policies/p", { path: "/u", from: "hot", to: "cold", ...fields });
      await send("POST /migration-policies/p/run", { dryRun: true });
    }
    const policies = [
      { ttl: { seconds: huge } },
      { syncIntervalMs: huge },
      { quota: { bytes: huge } },
      { replication: { max: huge } },
      { owner: { uid: huge } },
    ];
    for (const policy of policies) await send("PATCH /policy?path=/u", policy);
    await send("POST /files/mkdir", { path: "/u/d" });
    const last = "9".repeat(15);
    for (const list of ["policies", "lineage/jobs"]) await send(`GET /${list}?after=${last}`);
    await send(`GET /writeback?after=1-${last}`);
    await send("POST /writeback/retry", { ids: [huge] });
    await send("GET /data-jobs");
    assert.deepEqual(errors.splice(0), []);
  });

  it("in a recorded job", async () => {
    const variants = [
      ...each(
        ["argv"],
        [...texts, "{in:9}"].flatMap((text) => [[text], ["echo", text]]),
      ),
      ...each(["environment", "labels"], maps),
      ...each(["directory", "mountPoint"], [...texts, "/elsewhere"]),
      ...each(["inputs", "outputs"], [["/"], ["/u"], ["/same", "/same"]]),
      { timeoutMs: 1 },
    ];
    for (const [index, fields] of variants.entries()) {
      const job = { argv: ["echo"], captureStdout: true, maxAttempts: 1, outputs: [`/${index}`] };
      const recorded = await send("POST /lineage/jobs", { ...job, ...fields });
      // The route ignores this body, which identifies the variant in a failure.
      if (recorded) await send(`POST /lineage/jobs/${recorded.id}/run?waitMs=5000`, fields);
    }
    await send("GET /lineage/graph");
    await send("GET /lineage/jobs");
    assert.deepEqual(errors.splice(0), []);
  });
});
