import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { hasCode, WeirError } from "../../../src/lib/errors.ts";
import { directoriesOf, namesInPage } from "../../../src/ufs/http/names.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { chunksOf, describeReadingContract, readWhole } from "../../contract/ufs.ts";
import { serveDirectory, type StaticServer } from "../../support/servers/static-server.ts";

describe("a web server as UFS", () => {
  let directory: string;
  let server: StaticServer;

  beforeEach(async () => {
    directory = mkdtempSync(join(tmpdir(), "weir-http-"));
    server = await serveDirectory(directory);
  });
  afterEach(async () => {
    await server.close();
    rmSync(directory, { recursive: true });
  });

  const open = (options: Record<string, string> = {}) =>
    openUfs({ uri: server.url, readOnly: true, options });
  const openWriter = () => openUfs({ uri: `file://${directory}`, readOnly: false, options: {} });

  describe("read-only UFS contract", () => {
    describeReadingContract(async () => ({ ufs: await open(), writer: await openWriter() }));
  });

  it("reads a range from a server that ignores Range headers", async () => {
    const ufs = await open();
    writeFileSync(join(directory, "f"), "0123456789");
    server.before = ({ headers }) => {
      delete headers.range;
      return false;
    };
    assert.equal((await readWhole(ufs, "f", { offset: 3, length: 4 })).toString(), "3456");
    assert.equal((await readWhole(ufs, "f", { offset: 12, length: 4 })).toString(), "");
    await ufs.close();
  });

  it("resumes after a broken connection and retries transient errors [slow]", async () => {
    const ufs = await open();
    const content = Buffer.alloc(3_000_000, "0123456789abc");
    writeFileSync(join(directory, "f"), content);
    let count = 0;
    server.before = (_, to) => {
      count++;
      if (count === 1) to.writeHead(503).end();
      else if (count === 2) to.destroy();
      else if (count === 3) to.on("pipe", (file) => file.once("data", () => to.destroy()));
      return count < 3;
    };
    assert.equal(Buffer.compare(await readWhole(ufs, "f"), content), 0);
    assert.ok(count > 3);
    await ufs.close();
  });

  it("sends no request outside a confined mount", async () => {
    mkdirSync(join(directory, "team"));
    for (const path of ["team/own", "secret"]) writeFileSync(join(directory, path), path);
    let [location, outside] = ["", 0];
    server.before = ({ url = "" }, to) => {
      if (url.includes("secret")) outside++;
      if (url.endsWith("/link")) to.writeHead(302, { location }).end();
      return url.endsWith("/link");
    };
    const uri = `${server.url.replace(/\/$/, "")}/team`;
    const confined = (options = {}) =>
      openUfs({ uri, readOnly: true, options: { confined: "true", ...options } });
    const ufs = await confined();
    for (location of ["../secret", "..%2fsecret", "http://127.0.0.1:1/team/own"]) {
      const indexed = await confined({ index: location });
      await assert.rejects(indexed.list("", { limit: 9 }), /out of the mount/);
      await indexed.close();
      await assert.rejects(ufs.stat("link"), /out of the mount/);
      await assert.rejects(readWhole(ufs, "link"), /out of the mount/);
    }
    assert.equal(outside, 0);
    location = "own";
    assert.equal((await readWhole(ufs, "link")).toString(), "team/own");
    await ufs.close();
  });

  it("lists by an index where the server has no listings", async () => {
    writeFileSync(join(directory, "files.txt"), "./a.txt\nd/b.txt\r\nd/é\n../no\nempty/\n\n");
    writeFileSync(join(directory, "a.txt"), "a");
    server.before = ({ url }, to) => {
      if (url?.endsWith("/") === true) to.writeHead(403).end();
      return url?.endsWith("/") === true;
    };
    const closed = await open();
    await assert.rejects(closed.list("", { limit: 0 }), (thrown) => {
      assert.ok(hasCode(thrown, "PermissionDenied"));
      assert.match(thrown.message, /option index/);
      return true;
    });
    const ufs = await open({ index: "files.txt" });
    const { entries } = await ufs.list("", { limit: 9 });
    assert.deepEqual(
      entries.map(({ name, kind, size }) => [name, kind, size]),
      [
        ["a.txt", "file", 1],
        ["d", "directory", 0],
        ["empty", "directory", 0],
      ],
    );
    assert.equal((await ufs.stat("d"))?.kind, "directory");
    await Promise.all([closed.close(), ufs.close()]);
  });

  it("rejects writes, and listings of pages that are not directories", async () => {
    const ufs = await openUfs({ uri: server.url, readOnly: false, options: {} });
    assert.equal(ufs.readOnly, true);
    await assert.rejects(ufs.write("f", chunksOf("x"), { size: 1 }), (thrown) => {
      assert.ok(hasCode(thrown, "ReadOnly"));
      assert.match(thrown.message, /HTTP mounts are read-only/);
      return true;
    });
    server.before = (_, to) => {
      to.end("<html><title>Welcome</title><a href='a'>a</a></html>");
      return true;
    };
    await assert.rejects(ufs.list("", { limit: 0 }), (thrown) => hasCode(thrown, "NotSupported"));
    await ufs.close();
  });

  it("sends credentials only to the server and never displays them", async () => {
    const other = await serveDirectory(directory);
    writeFileSync(join(directory, "f"), "x");
    const seen: (string | undefined)[] = [];
    const look: StaticServer["before"] = ({ headers }) => {
      seen.push(headers.authorization);
      return false;
    };
    other.before = look;
    server.before = (from, to) => {
      look(from, to);
      to.writeHead(302, { location: `${other.url}f` }).end();
      return true;
    };
    const ufs = await open({ token: "secret-token" });
    assert.equal((await readWhole(ufs, "f")).toString(), "x");
    assert.deepEqual(seen, ["Bearer secret-token", undefined]);
    server.before = (_, to) => {
      to.writeHead(401).end();
      return true;
    };
    await assert.rejects(ufs.stat("f"), (thrown) => {
      assert.ok(thrown instanceof WeirError && thrown.code === "PermissionDenied");
      assert.doesNotMatch(thrown.message, /secret-token/);
      return true;
    });
    await ufs.close();
    await other.close();
  });

  it("rejects invalid addresses and options", async () => {
    for (const [uri, options] of [
      ["http://user:secret@host/", {}],
      ["http://host/?a=b", {}],
      ["https:///path", {}],
      ["http://host/", { user: "ann" }],
      ["http://host/", { accessKey: "x" }],
    ] as const) {
      await assert.rejects(openUfs({ uri, readOnly: true, options }), (thrown) => {
        assert.ok(hasCode(thrown, "InvalidArgument"), uri);
        assert.doesNotMatch(thrown.message, /secret/);
        return true;
      });
    }
  });
});

describe("names parsed from a directory page", () => {
  const names = [
    ...[
      "*",
      ";semi=",
      "a b",
      "a%20b",
      "a&b<c>\"'",
      "a+b",
      "back\\slash",
      "caf\xe9-\xff",
      "line\nend",
    ],
    ...[
      `${"n".repeat(120)}.txt`,
      "plain.txt",
      "q?x=1#y",
      "sub",
      "tab\there",
      "x:y",
      "\xc3\xa9.txt",
    ],
  ];

  it("match the listings of Apache, nginx and Python exactly", () => {
    for (const server of ["apache", "nginx", "python"]) {
      const page = readFileSync(join(import.meta.dirname, "listings", `${server}.html`));
      const found = namesInPage(page, new URL("http://host/d/"))!;
      // Python encodes non-UTF-8 names differently, and nginx omits hidden files.
      const comparable = (all: Iterable<string>) =>
        [...all].filter((name) => !name.startsWith("caf") && name !== ".hidden").sort();
      assert.deepEqual(comparable(found.keys()), comparable(names), server);
      assert.equal(found.has("caf\xe9-\xff"), server !== "python");
      const directories = [...found].filter(([, isDirectory]) => isDirectory);
      assert.deepEqual(directories, [["sub", true]]);
    }
  });

  it("include index entries but not links to other locations", () => {
    const directories = directoriesOf(Buffer.from("/a/b\na/../c\n//x\na\n.weir-tmp-1\n"));
    assert.deepEqual([...directories.keys()].sort(), ["", "a"]);
    assert.deepEqual(
      [...directories.get("")!],
      [
        ["a", true],
        ["x", false],
      ],
    );
  });
});
