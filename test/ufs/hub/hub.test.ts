import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { buffer } from "node:stream/consumers";
import { hubUriOf } from "../../../src/cli/commands/mounts/hub-options.ts";
import type { MountTarget } from "../../../src/rpc/protocol/tasks.ts";
import type { ListedKey } from "../../../src/ufs/entries.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { latin1Of, textOf } from "../../../src/ufs/paths.ts";
import { defaultLimits, guardUfs } from "../../../src/ufs/resilience/guarded.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { readCommit } from "../../../src/worker/data-sets/commits.ts";
import type { SourceContext } from "../../../src/worker/data-sets/source-files.ts";
import { eventually } from "../../support/eventually.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";
import { useForwardProxy } from "../../support/servers/forward-proxy.ts";
import { ModelHub } from "../../support/servers/model-hub.ts";

describe("a repository on the Hugging Face Hub", function () {
  this.timeout(30_000);
  const weights = randomBytes(100_000);
  const files = {
    "model.safetensors": weights,
    "config.json": "{}",
    "pytorch_model.bin": weights,
    "onnx/deep/model.onnx": "onnx",
    "onnx/config.json": "[]",
    "ü #?%.txt": "odd",
  };
  const opened: UnderFileSystem[] = [];
  let hub: ModelHub;
  let commit: string;

  beforeEach(async () => {
    hub = await ModelHub.start();
    commit = hub.commit("acme/tiny", files);
  });
  afterEach(async () => {
    for (const ufs of opened.splice(0)) await ufs.close();
    hub.close();
  });

  async function open(own: Record<string, string> = {}, uri = "hf://acme/tiny", isTrial = false) {
    const options = { endpoint: hub.url, ...own };
    opened.push(await openUfs({ uri, options, readOnly: true, isTrial }));
    return opened.at(-1)!;
  }

  async function keysOf(ufs: UnderFileSystem) {
    const keys = new Map<string, ListedKey>();
    let after: string | undefined;
    do {
      const page = await ufs.listCommit!("", { after });
      for (const each of page.keys) keys.set(textOf(each.key), each);
      ({ after } = page);
    } while (after !== undefined);
    return keys;
  }

  const namesOf = async (ufs: UnderFileSystem) => [...(await keysOf(ufs)).keys()].sort();
  const read = (ufs: UnderFileSystem, file: ListedKey, offset = 0, length = file.size) =>
    buffer(ufs.read(file.key, { ...file, offset, length, buffered: true }));
  const check = async (...args: Parameters<typeof open>) =>
    (await open(...args)).list("", { limit: 0 });

  /** Opens the repository, and returns a function that reads a range of its weights. */
  async function openWeights(...args: Parameters<typeof open>) {
    const ufs = await open(...args);
    const file = (await keysOf(ufs)).get("model.safetensors")!;
    hub.takeCounts();
    const readAt = async (offset: number) =>
      assert.deepEqual(await read(ufs, file, offset, 100), weights.subarray(offset, offset + 100));
    return { ufs, file, readAt };
  }

  describe("listing", () => {
    it("reads every listed file, whatever its name and size", async () => {
      const ufs = await open();
      const keys = await keysOf(ufs);
      for (const [name, content] of Object.entries(files)) {
        const file = keys.get(name)!;
        assert.deepEqual([file.key, file.shown], [latin1Of(name), latin1Of(name)]);
        assert.deepEqual(await read(ufs, file), Buffer.from(content));
        assert.deepEqual(await read(ufs, file, 1), Buffer.from(content).subarray(1));
      }
    });

    it("stays at one commit while the branch moves between pages", async () => {
      hub.pageSize = 3;
      const ufs = await open();
      hub.before = ({ url }) => {
        if (url.includes("/tree/")) hub.commit("acme/tiny", { "config.json": "new" });
        return false;
      };
      const keys = await keysOf(ufs);
      assert.deepEqual([...keys.keys()].sort(), Object.keys(files).sort());
      assert.deepEqual(hub.takeCounts(), { api: 4, resolvers: 0, cdn: 0 });
      assert.equal(String(await read(ufs, keys.get("config.json")!)), "{}");
    });

    it("finds datasets, directories, commits and revisions with slashes", async () => {
      hub.commit("datasets/acme/tiny", { "data/a": "1", b: "2" });
      hub.commit("datasets/acme/tiny", { "data/parquet": "1" }, "refs/convert/parquet");
      hub.commit("acme/tiny", { "pr/x": "1" }, "refs/pr/7");
      hub.commit("acme/tiny", { branch: "1" }, "team/next");
      for (const [uri, names] of Object.entries({
        "datasets/acme/tiny": ["b", "data/a"],
        "datasets/acme/tiny/data/": ["a"],
        "datasets/acme/tiny@refs/convert/parquet/data": ["parquet"],
        "acme/tiny@refs/pr/7": ["pr/x"],
        "models/acme/tiny@team%2Fnext": ["branch"],
        [`acme/tiny@${commit}/onnx/deep`]: ["model.onnx"],
      })) {
        const ufs = await open({}, `hf://${uri}`);
        assert.deepEqual(await namesOf(ufs), names, uri);
        for (const file of (await keysOf(ufs)).values()) await read(ufs, file);
      }
    });

    it("chooses files by patterns", async () => {
      const chosen = async (options: Record<string, string>) => namesOf(await open(options));
      const wanted = ["config.json", "model.safetensors"];
      assert.deepEqual(
        await chosen({ include: "*.json, *.safetensors,", exclude: "onnx/" }),
        wanted,
      );
      assert.deepEqual(await chosen({ exclude: "*.bin,onnx/*,ü*" }), wanted);
      assert.deepEqual(await chosen({ include: "/config.json" }), ["config.json"]);
      await assert.rejects(open({ include: "[a" }), { code: "InvalidArgument" });
      await assert.rejects(open({ include: "*.{json,txt},*.bin" }), /braces are not expanded/);
    });

    it("looks for a new mount's first file on a limited number of pages", async () => {
      hub.pageSize = 1;
      await check({ include: "*.txt" }, undefined, true);
      await assert.rejects(check({ include: "*.gguf" }, undefined, true), /none that the options/);
      hub.commit("acme/tiny", Object.fromEntries(Array.from({ length: 20 }, (_, i) => [i, ""])));
      hub.takeCounts();
      await check({ include: "19" }, undefined, true);
      assert.equal(hub.takeCounts().api, 11);
    });

    it("has an hf:// form for each of its web addresses", () => {
      for (const [url, uri] of Object.entries({
        "https://huggingface.co/acme/tiny/?library=x": "hf://acme/tiny",
        "https://hf.co/acme/tiny/blob/v1/config.json": "hf://acme/tiny@v1",
        "https://huggingface.co/datasets/a/b/tree/x%2Fy/c%20d": "hf://datasets/a/b@x%2Fy/c d",
        "https://huggingface.co/gpt2": "hf://[datasets/]OWNER/NAME",
        "https://huggingface.co.example/acme/tiny": undefined,
        "/acme/tiny": undefined,
      }))
        assert.equal(hubUriOf(url, {}), uri, url);
    });

    it("shows no name that leaves the repository, or that Weir reserves", async () => {
      hub.commit("acme/tiny", { "../up": "1", "a//b": "2", ".weir-tmp-x": "3", fine: "4" });
      const keys = [...(await keysOf(await open())).values()];
      assert.deepEqual(
        keys.flatMap(({ key, shown }) => (key === shown ? key : [])),
        ["fine"],
      );
    });

    it("names the cause of a failure", async () => {
      await assert.rejects(check({}, "hf://acme/typo"), /no model "acme\/typo", or it is private/);
      await assert.rejects(check({}, "hf://huggingface.co/acme/tiny"), /must not name the host/);
      await assert.rejects(check({}, "hf://acme/tiny@team/next"), /no revision "team".*%2F/);
      await assert.rejects(keysOf(await open({}, "hf://acme/tiny/x")), /no such file or directory/);
      await assert.rejects(check({ token: "hf_typo" }), /does not accept the token/);
      await assert.rejects(
        open({ token: "hf_a\nsecret" }),
        ({ message }: Error) => /invalid character/.test(message) && !message.includes("secret"),
      );
      await assert.rejects(open({ endpoint: "hub.example" }), /expected http\(s\)/);
      hub.before = (_, response) => Boolean(response.end("<html>Sign in</html>"));
      await assert.rejects(check(), /not that of the Hub's API/);
    });
  });

  describe("downloads", () => {
    it("follows a file's redirect once for all ranges, and once more when it has expired", async () => {
      const { readAt } = await openWeights();
      const offsets = Array.from({ length: 20 }, (_, i) => 1000 * i);
      await Promise.all(offsets.map(readAt));
      await readAt(7);
      assert.deepEqual(hub.takeCounts(), { api: 0, resolvers: 1, cdn: 21 });
      hub.epoch++;
      await Promise.all(offsets.map(readAt));
      assert.equal(hub.takeCounts().resolvers, 1);
    });

    it("gives up if the CDN refuses a new signature too, and does not show it", async () => {
      const { readAt } = await openWeights();
      hub.before = ({ to }, response) => to === "cdn" && Boolean(response.writeHead(403).end());
      await assert.rejects(readAt(0), /403: from 127.0.0.1:\d+, after a redirect$/);
      assert.deepEqual(hub.takeCounts(), { api: 0, resolvers: 2, cdn: 2 });
    });

    it("follows a repository that was renamed", async () => {
      const { commits, branches } = hub.repository("acme/tiny");
      Object.assign(hub.repository("acme/renamed"), { commits, branches, access: "private" });
      hub.repository("acme/tiny").movedTo = "acme/renamed";
      const { readAt } = await openWeights({ token: ModelHub.token });
      for (const offset of [0, 1, 2]) await readAt(offset);
      assert.deepEqual(hub.takeCounts(), { api: 0, resolvers: 2, cdn: 3 });
    });

    it("resumes a download that breaks off, and checks all of it", async () => {
      const { ufs, file } = await openWeights();
      hub.before = ({ to }, response) => {
        if (to !== "cdn") return false;
        hub.before = () => false;
        response.writeHead(200, { "content-length": weights.length });
        response.write(weights.subarray(0, 5000), () => response.destroy());
        return true;
      };
      assert.deepEqual(await read(ufs, file), weights);
      assert.equal(hub.takeCounts().cdn, 2);
    });

    it("fails a whole file that has another digest", async () => {
      const { ufs, file } = await openWeights();
      hub.corrupts = true;
      await assert.rejects(read(ufs, file), { code: "Corrupt", message: /SHA-256/ });
      const small = (await keysOf(ufs)).get("config.json")!;
      hub.before = (_, response) => Boolean(response.end("[]"));
      await assert.rejects(read(ufs, small), { code: "Corrupt", message: /Git blob id/ });
    });

    it("takes no range from a server that has another version", async () => {
      const { readAt } = await openWeights();
      const other = randomBytes(weights.length);
      hub.repository("acme/tiny").commits.set(commit, new Map([["model.safetensors", other]]));
      await assert.rejects(readAt(0), { code: "Stale" });
    });
  });

  describe("tokens", () => {
    const proxy = useForwardProxy();

    it("sends the token to the Hub, and not to the CDN or the host of a link", async () => {
      hub.repository("acme/tiny").access = "private";
      hub.pageSize = 2;
      const ufs = await open({ token: ModelHub.token });
      for (const file of (await keysOf(ufs)).values())
        for (const offset of [0, 1]) await read(ufs, file, offset);
      const seen = new Set(hub.requests.map(({ to, authorization }) => `${to} ${authorization}`));
      const bearer = `Bearer ${ModelHub.token}`;
      assert.deepEqual(seen, new Set([`api ${bearer}`, `resolvers ${bearer}`, "cdn undefined"]));
    });

    it("takes neither a token nor a server from its own environment", async () => {
      hub.repository("acme/tiny").access = "private";
      Object.assign(process.env, { HF_TOKEN: ModelHub.token, HF_ENDPOINT: hub.url });
      await assert.rejects(check(), { code: "PermissionDenied" });
      proxy.refusal = 403;
      await assert.rejects(
        openUfs({ uri: "hf://acme/tiny", options: {}, readOnly: true }).then((ufs) =>
          keysOf(opened[opened.push(ufs) - 1]!),
        ),
        /proxy/,
      );
      assert.deepEqual([proxy.targets, hub.requests.length], [["huggingface.co:443"], 1]);
    });

    it("explains a gated repository before it is mounted", async () => {
      hub.repository("acme/tiny").access = "gated";
      const gated = `is gated. Hint: request access at ${hub.url}/acme/tiny`;
      await assert.rejects(check(), {
        code: "PermissionDenied",
        message: RegExp(`${gated}, and set HF_TOKEN`),
      });
      await assert.rejects(
        check({ token: ModelHub.otherToken }),
        RegExp(`${gated} with the token's account`),
      );
      await (await openWeights({ token: ModelHub.token })).readAt(0);
    });
  });

  describe("rate limits", () => {
    const limited = { code: "Busy", message: /rate limit allows no request for \d+ s/ };

    it("sends nothing after a 429 until the quota is renewed, but uses the other quota", async () => {
      const { ufs, readAt } = await openWeights();
      hub.left.resolvers = 0;
      for (const offset of [0, 1, 2]) await assert.rejects(readAt(offset), limited);
      await keysOf(ufs);
      assert.deepEqual(hub.takeCounts(), { api: 2, resolvers: 1, cdn: 0 });
    });

    it("stops before a 429, and goes on reading from the CDN", async () => {
      const { ufs, file, readAt } = await openWeights();
      hub.left.resolvers = 1;
      for (const offset of [0, 1, 2]) await readAt(offset);
      await assert.rejects(read(ufs, file), limited);
      assert.deepEqual(hub.takeCounts(), { api: 0, resolvers: 1, cdn: 3 });
    });

    it("tells a person who mounts it at once", async () => {
      hub.left.api = 0;
      await assert.rejects(check({}, undefined, true), { ...limited, code: "Unavailable" });
    });

    it("lets a read wait for longer than other throttling", async () => {
      const { ufs, file } = await openWeights();
      const clock = new ManualClock();
      const limits = { ...defaultLimits, stepMs: 2 ** 30, inFlight: 4 };
      const guarded = guardUfs({ ...ufs, open: () => Promise.resolve(ufs), clock, limits });
      Object.assign(hub, { renewalSec: 2 }).left.resolvers = 0;
      await assert.rejects(read(ufs, file), limited);
      hub.left.resolvers = Infinity;
      let result: unknown;
      void read(guarded, file)
        .catch((error: unknown) => error)
        .then((each) => (result = each));
      await turn();
      clock.advance(290_000);
      await eventually("the read to end", () => {
        clock.advance(1000);
        return result !== undefined;
      });
      assert.deepEqual(result, weights);
    });

    it("continues a listing at the page where its quota ended", async () => {
      Object.assign(hub, { pageSize: 3 }).left.api = 3;
      const rows: string[] = [];
      const context = {
        mount: { uri: "hf://acme/tiny" } as MountTarget,
        add: (more) => Promise.resolve(void rows.push(...more.map(({ key }) => textOf(key)))),
        maxRows: 1000,
      } as SourceContext;
      const start = { kind: "commit", id: undefined, after: undefined } as const;
      const { rest } = await readCommit(start, await open(), context);
      hub.commit("acme/tiny", { other: "" });
      hub.left.api = Infinity;
      const last = await readCommit(rest[0] as typeof start, await open(), context);
      assert.deepEqual([last.commit, last.rest, rows], [commit, [], Object.keys(files)]);
      assert.equal(hub.takeCounts().api, 4);
    });
  });
});
