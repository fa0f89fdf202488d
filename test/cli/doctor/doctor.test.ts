import assert from "node:assert/strict";
import { mkdirSync, readFileSync, statSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { checkProcesses, type Inspected } from "../../../src/cli/doctor/process-checks.ts";
import { Results } from "../../../src/cli/doctor/report.ts";
import { doctor, readBundle } from "../../support/doctor.ts";
import { withTempDir } from "../../support/temp-dir.ts";

describe("weir doctor without a cluster", function () {
  this.timeout(60_000);

  it("explains a missing or invalid configuration, and skips the checks that need it", () =>
    withTempDir(async (cwd) => {
      assert.match((await doctor({ cwd })).errors[0]!.hint, /weir start/);
      writeFileSync(join(cwd, "weir.yaml"), "security: { tokne: PLANTED }");
      const environment = { WEIR_WORKER_PROT: "1", WEIR_WORKER_PORT: "1", WEIR_PROGRESS: "0" };
      const { status, findings, statusOf } = await doctor(
        { cwd, environment },
        "--bundle",
        "b.tgz",
      );
      assert.deepEqual([status, statusOf("disks")], [1, "skipped"]);
      assert.match(findings[0]!.message, /WEIR_WORKER_PROT/);
      assert.match(findings[1]!.message, /security\.tokne/);
      assert.doesNotMatch(readBundle(join(cwd, "b.tgz")), /PLANTED/);
    }));

  it("writes a private bundle without secrets, and never overwrites a file", () =>
    withTempDir(async (cwd) => {
      const [logs, bundle] = [join(cwd, ".weir/logs"), join(cwd, "b.tgz")];
      mkdirSync(logs, { recursive: true });
      const config = {
        master: { rootOptions: { secretKey: 'PLANTED/"1' } },
        security: { certsDir: cwd, token: "PLANTED2" },
      };
      writeFileSync(join(cwd, "weir.yaml"), JSON.stringify(config));
      writeFileSync(join(cwd, "secret"), "PLANTED3\n");
      writeFileSync(join(cwd, "private"), "PLANTED");
      symlinkSync(join(cwd, "private"), join(logs, "link.log"));
      const lines = [
        'PLANTED/"1 PLANTED%2F%221 PLANTED2 PLANTED3 PLANTED4',
        "http://127.0.0.1:19999/#token=PLANTED eyJPLANTED.PLANTED.PLANTED AKIAPLANTED000000000",
        "Authorization: Bearer PLANTED00",
        "s3://key:a/PLANTED@bucket https://host/a?X-Amz-Credential=PLANTED",
        "-----BEGIN PRIVATE KEY-----\nPLANTED\n-----END PRIVATE KEY-----",
        `{"password":"a PLANTED"} secretKey=PLANTED AWS_SECRET_ACCESS_KEY='a PLANTED'`,
        "serviceAccountKey=PLANTED ya29.c.PLANTED",
        "AccountName=a;AccountKey=PLANTED== AZURE_STORAGE_KEY=PLANTED sasToken=sp=r&sig=PLANTED",
        "an ordinary line",
      ];
      writeFileSync(
        join(logs, "a.log"),
        lines.flatMap((msg) => [msg, JSON.stringify({ msg })]).join("\n"),
      );
      const environment = { AWS_SESSION_TOKEN: "PLANTED4" };
      const { statusOf } = await doctor({ cwd, environment }, "--bundle", bundle);
      assert.equal(statusOf("credentials"), "error");
      assert.equal(statSync(bundle).mode & 0o777, 0o600);
      assert.deepEqual(readBundle(bundle).match(/.*PLANTED.*/g), null);
      assert.match(readBundle(bundle, "logs/a.log"), /an ordinary line/);
      assert.match(readBundle(bundle, "missing.txt"), /^cluster: .*ca\.crt/);
      assert.ok((await doctor({ cwd }, "--bundle", "private")).status > 1);
      assert.equal(readFileSync(join(cwd, "private"), "utf8"), "PLANTED");
    }));
});

describe("the doctor's comparison of processes", () => {
  function findingsFor(...infos: Partial<Inspected["info"] & Pick<Inspected, "kind">>[]): string[] {
    const results = new Results();
    const settings = [{ key: "security.blockTokenLifetimeMs", value: 300_000, isDefault: true }];
    const healthy = { version: "1", clockSkewMs: 0, disks: [], certificateExpiresAtMs: undefined };
    checkProcesses(
      results,
      infos.map(({ kind = "master", ...info }, i) => ({
        id: `m${i}`,
        kind,
        settings,
        info: { ...healthy, ...info },
      })),
    );
    return results.report().findings.map(({ severity, message }) => `${severity}: ${message}`);
  }

  it("blames the one wrong clock, even if it is this machine's", () => {
    const late = { clockSkewMs: -200_000 };
    assert.deepEqual(findingsFor({}, {}, { clockSkewMs: 500 }), []);
    assert.match(findingsFor(late, {}, {}).join("\n"), /^error: The clock of m0 .* behind .*$/);
    assert.match(
      findingsFor(late, late, late).join("\n"),
      /^warning: .* this machine .* ahead .*$/,
    );
  });

  it("warns of mixed versions and of a nearly full disk", () => {
    const disk = {
      path: "/j",
      purpose: "journal",
      totalBytes: 1e10,
      freeBytes: 1e8,
      error: undefined,
    };
    assert.match(
      findingsFor({ version: "2" }, { disks: [disk] }).join(),
      /warning: The release differs.*100 MB/,
    );
  });

  it("warns once of the workers that may not use namespaces", () => {
    const denied = { kind: "worker", mountPointProblem: "denied. Hint: allow it" } as const;
    assert.match(findingsFor(denied, {}, denied).join("\n"), /^warning: .* on m0, m2: denied$/);
  });

  it("accepts a mount of another release", () => {
    assert.deepEqual(findingsFor({ version: "2" }, { kind: "mount" }), []);
  });
});
