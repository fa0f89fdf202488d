import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Readable } from "node:stream";
import * as fc from "fast-check";
import { ufsOptions } from "../../src/cli/commands/mounts/ufs-options.ts";
import { readSettingsFile } from "../../src/cli/host/settings.ts";
import { secretText } from "../../src/kubernetes/client.ts";
import { readClusterSecrets } from "../../src/lib/config/cluster-secret.ts";
import { loadConfig } from "../../src/lib/config/config.ts";
import { readConfig } from "../../src/lib/config/find-config.ts";
import { linesOf, listedPath } from "../../src/lib/user-text.ts";
import { readScrapeToken } from "../../src/metrics/scrape-access.ts";
import { createAuthority } from "../../src/security/tls/authority.ts";
import { readRevokedFile } from "../../src/security/revocations.ts";
import { Credentials, readTrust } from "../../src/security/tls/credentials.ts";

const id = "ab".repeat(16);
const place = { cwd: "/", environment: {} };
const configWith = (flags: Record<string, unknown>) => loadConfig({ flags });

/** A clean text, how it is read, and the result. */
const files: Record<string, [text: string, read: (path: string) => unknown, expected: unknown]> = {
  configuration: ["# Ours\nclusterName: a\n", (path) => readConfig(place, path).clusterName, "a"],
  settings: ["# Ours\nlogLevel: warn\n", readSettingsFile, { logLevel: "warn" }],
  options: ["a=é\nb=2\n", (path) => ufsOptions(place, {}, path), { a: "é", b: "2" }],
  "an option's value": [
    "hush\n\n",
    (path) => ufsOptions(place, { token: `@file:${path}` }, undefined),
    { token: "hush" },
  ],
  "the cluster's secrets": [
    `${id}\n${id}2\n`,
    (path) => readClusterSecrets(path).map((key) => key.export().toString()),
    [id, `${id}2`],
  ],
  "the metrics token": [
    `${id}\n`,
    (path) => readScrapeToken(configWith({ "metrics.tokenFile": path })),
    id,
  ],
  revocations: [`${id} ann\n ${id.toUpperCase()}\n`, readRevokedFile, [id, id]],
  "a user's access": [
    '{\n"access": { "endpoints": [], "ca": "x", "revoked": [] }\n}\n',
    (path) => readTrust(configWith({ "security.caFile": path }).security).ca,
    "x",
  ],
};

describe("a file that a user supplies", () => {
  let directory: string;
  before(() => void (directory = mkdtempSync(join(tmpdir(), "weir-text-"))));
  after(() => rmSync(directory, { recursive: true }));
  const saved = (content: string | Buffer) => {
    const path = join(directory, "file");
    writeFileSync(path, content, { mode: 0o600 });
    return path;
  };

  for (const [name, [text, read, expected]] of Object.entries(files)) {
    it(`with ${name} may have a byte order mark and any line ends, but must be UTF-8`, () => {
      for (const mark of ["", "\ufeff"]) {
        for (const end of ["\n", "\r\n", "\r"])
          assert.deepEqual(read(saved(mark + text.replaceAll("\n", end))), expected);
      }
      const others = [Buffer.from(`\ufeff${text}`, "utf16le"), Buffer.from(`${text}é`, "latin1")];
      for (const bytes of others)
        assert.throws(() => read(saved(bytes)), /file": it is not UTF-8 text/);
    });
  }

  it("with options may have the spaces, quotes and comments of a .env file", () => {
    const lines = [
      "a = V",
      'a="V"',
      "a='V'",
      "a= V\t",
      "  a=V # ours",
      'a = "V"  # "b"',
      "export a=V",
    ];
    for (const value of ["x+/y==", "ab#cd", "#1", "007", "True", "$HOME", "a;b", "c:\\d", "a b"]) {
      for (const line of value === "#1" ? ["a=V", "a='V'"] : lines) {
        const path = saved(line.replace("V", () => value));
        assert.deepEqual(ufsOptions(place, {}, path), { a: value }, line);
      }
    }
  });

  it("with options is refused at a line that has no single meaning", () => {
    const lines = ['a="hush', 'a="hu"sh', 'a="hu\\nsh"', "a=“hush”", "a=`hush`", "a=\u00a0hush"];
    for (const line of [...lines, "[hush]", "a: hush=", "=hush"]) {
      const path = saved(`b=1\n${line}\nc="2"\n`);
      assert.throws(() => ufsOptions(place, {}, path), /^(?!.*hush).*file": line 2 /, line);
    }
  });

  it("with an option's value must not be empty, as after a failed export", () => {
    const given = { token: `@file:${saved("\n")}` };
    assert.throws(() => ufsOptions(place, given, undefined), /file": the file is empty/);
  });

  it("with a token is named if it has anything else", async () => {
    const caFile = join(directory, "ca.crt");
    writeFileSync(caFile, (await createAuthority("weir")).certificate);
    const tokenOf = (text: string) => {
      const config = configWith({ "security.caFile": caFile, "security.tokenFile": saved(text) });
      return new Credentials(config, "admin").token();
    };
    assert.equal(tokenOf("\ufeffa.b-c_d \r\n"), "a.b-c_d");
    for (const text of ["", '"hush"', "Bearer hush", "# Mine\nhush"])
      assert.throws(() => tokenOf(text), /^(?!.*hush).*file": .* token/, text);
  });

  it("with a configuration keeps the values of text keys as they are typed", () => {
    for (const value of ["007", "1e3", "0x10", "1.10", "True", "no", "2026-01-02"]) {
      const { master, worker } = loadConfig({
        file: {
          path: "weir.yaml",
          text: `master: { rootOptions: { secretKey: ${value} }, jobAttempts: 07 }
worker:
  zone: ${value}
  engine: { kind: kubernetes, image: i, claim: c, labels: { ${value}: ${value} } }`,
        },
      });
      assert.deepEqual(
        [
          master.rootOptions,
          master.jobAttempts,
          worker.zone,
          Reflect.get(worker.engine!, "labels"),
        ],
        [{ secretKey: value }, 7, value, { [value]: value }],
      );
    }
  });

  it("with a list gives the same paths and offsets wherever its chunks end", async () => {
    const text = Buffer.from("\ufeffé\r\n \na b \rc\nd\r");
    const check = async (cut: number) => {
      const chunks = Readable.from([text.subarray(0, cut), text.subarray(cut)]);
      const lines = (await Array.fromAsync(linesOf(chunks, () => new Error()))).flat();
      const paths = lines.map((line) => listedPath(line, Error));
      assert.deepEqual(paths, ["\xc3\xa9", "", "a b ", "c", "d"]);
      assert.equal(lines.join("\n").length, text.length);
    };
    await fc.assert(fc.property(fc.nat(text.length), check), { seed: 1 });
    assert.throws(() => listedPath("caf\xe9", Error), /not UTF-8/);
    assert.throws(() => listedPath("a\0b", Error), /NUL/);
  });

  it("in a Kubernetes Secret must be UTF-8 only if it is used", () => {
    const data = { token: Buffer.from("\ufeffa").toString("base64"), "keys.p12": "/w==" };
    const texts = secretText({ data, metadata: { name: "s" } });
    assert.equal(texts["token"], "a");
    assert.throws(() => texts["keys.p12"], /"keys.p12" of the Secret "s": it is not UTF-8/);
  });
});
