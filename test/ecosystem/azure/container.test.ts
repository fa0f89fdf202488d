import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import type { IncomingMessage } from "node:http";
import type { ContainerClient } from "@azure/storage-blob";
import pMap from "p-map";
import { mayListOutOfOrder, unsafeInAzure } from "../../../src/lib/escaped-names.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { latin1Of } from "../../../src/ufs/paths.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { describeSweepContract } from "../../contract/sweep.ts";
import { describeMountContract, describeSharedDataSet } from "../../contract/mounted-ufs.ts";
import { describeControlKeys } from "../../contract/control-keys.ts";
import { chunksOf, describeUfsContract, put, readWhole } from "../../contract/ufs.ts";
import { controlNames } from "../../support/control-names.ts";
import { Azurite } from "../../support/servers/azurite.ts";
import {
  isChange,
  relayRewritten,
  S3Tap,
  type TappedRequest,
} from "../../support/servers/s3-tap.ts";

describe("An Azure container as UFS", function () {
  this.timeout(600_000);
  let azurite: Azurite;
  let container: ContainerClient;
  let tap: S3Tap;
  let ufs: UnderFileSystem;
  const target = () => ({ uri: `az://${container.containerName}/data`, options: azurite.options });
  const blob = (path: string) => container.getBlockBlobClient(`data/${path}`);
  const read = async (path: string) => String(await readWhole(ufs, path));

  before(async () => {
    azurite = await Azurite.start();
  });
  after(() => azurite?.close());
  beforeEach(async () => {
    container = azurite.container(randomUUID());
    await container.create();
    tap = await S3Tap.start(azurite.options.endpoint);
    const options = { ...azurite.options, endpoint: `${tap.endpoint}/${azurite.options.account}` };
    ufs = await openUfs({ ...target(), options, readOnly: false });
  });
  afterEach(() => Promise.all([ufs.close(), tap.close(), container.delete()]));

  async function names(limit: number, after?: string): Promise<string[]> {
    const page = await ufs.list("", { limit, after });
    const rest = page.last ? [] : await names(limit, page.after);
    return [...page.entries.map(({ name }) => name), ...rest];
  }

  /** Lets another client write `path` just before Weir's next change reaches the server. */
  function interfere(path: string): void {
    let writing: Promise<unknown> | undefined;
    tap.beforeCall = async (request) => {
      if (isChange(request)) await (writing ??= blob(path).upload("theirs", 6));
      return true;
    };
  }

  describe("UFS contract", () => {
    const open = () => openUfs({ ...target(), readOnly: false });
    describeUfsContract({ open, encodedNames: unsafeInAzure });
  });
  describe("sweep contract", () =>
    describeSweepContract(() => openUfs({ ...target(), readOnly: false })));

  describeMountContract(target);
  describeSharedDataSet(target);
  describeControlKeys(
    async () => ({
      ufs: await openUfs({ ...target(), readOnly: false }),
      putOutside: (key, content) => blob(key).upload(content, Buffer.byteLength(content)),
    }),
    // Azurite answers 500 to a listing with a character that XML 1.0 forbids.
    controlNames.filter((name) => !/[^\t\n\r -\ufffd]/.test(name)),
  );

  it("uploads in blocks despite throttling and disconnects, and resumes a download", async () => {
    const content = randomBytes(17 * 1024 ** 2);
    const faults = [{ status: 503, code: "ServerBusy" }, true, false];
    tap.beforeCall = async (request) => !isChange(request) || (faults.shift() ?? true);
    await ufs.write("f", chunksOf(content), { size: content.length });
    assert.equal((await blob("f").getBlockList("committed")).committedBlocks?.length, 2);
    let downloads = 0;
    tap.onForward = (_request, from, onward) => {
      if (++downloads > 1) return;
      onward.on("response", (body: IncomingMessage) => {
        body
          .on("data", () => from.socket.bytesWritten > 1024 ** 2 && from.socket.destroy())
          .pause();
      });
    };
    assert.ok(content.equals(await readWhole(ufs, "f")));
    assert.equal(downloads, 2);
  });

  it("resumes an upload with the staged blocks that have the right content", async () => {
    const content = randomBytes(33 * 1024 ** 2);
    const size = content.length;
    const permit = () => assert.fail("the lease has lapsed");
    await assert.rejects(ufs.write("f", chunksOf(content), { size, permit }));
    assert.equal(await ufs.stat("f"), undefined);
    content[size - 1]! ^= 1;
    tap.takeChanges();
    await ufs.write("f", chunksOf(content), { size });
    assert.equal(tap.takeChanges().length, 2, "the last block and the list");
    assert.ok(content.equals(await readWhole(ufs, "f")));
  });

  it("uploads in blocks although another program has left some with other ids", async () => {
    const content = randomBytes(17 * 1024 ** 2);
    const write = (path: string) => ufs.write(path, chunksOf(content), { size: content.length });
    for (const id of ["000001", randomUUID()]) {
      await blob(id).stageBlock(btoa(id), "theirs", 6);
      await write(id);
      assert.ok(content.equals(await readWhole(ufs, id)));
    }
    await blob("f").stageBlock(btoa("1"), "theirs", 6);
    await assert.rejects(write("f"), /another program's unfinished upload/);
  });

  describe("of a Data Lake account", () => {
    const refusal = { code: "NotSupported", message: /hierarchical namespace/ };
    const isAccount = ({ query }: TappedRequest) => query.includes("restype=account");
    const addTypes = (xml: Buffer) =>
      Buffer.from(String(xml).replaceAll("<BlobType>", "<ResourceType>file</ResourceType>$&"));
    async function mount(readOnly: boolean): Promise<void> {
      const endpoint = `${tap.endpoint}/${azurite.options.account}`;
      const options = { ...azurite.options, endpoint };
      const tried = await openUfs({ ...target(), options, readOnly, isTrial: true });
      await tried.checkWritable!().finally(() => tried.close());
    }
    function becomeDataLake(): void {
      tap.misbehave = async () => ({
        relay: (answer, to) => {
          answer.headers["x-ms-is-hns-enabled"] = "true";
          return relayRewritten(answer, to, addTypes);
        },
      });
    }

    it("is refused, also read-only", async () => {
      becomeDataLake();
      for (const readOnly of [true, false]) await assert.rejects(mount(readOnly), refusal);
    });

    for (const [status, code] of [
      [403, "AuthorizationPermissionMismatch"],
      [404, "ResourceNotFound"],
    ] as const) {
      it(`is refused, unlike others, if the role gets ${status} for the account`, async () => {
        tap.beforeCall = async (request) => !isAccount(request) || { status, code };
        for (const readOnly of [true, false]) await mount(readOnly);
        becomeDataLake();
        await assert.rejects(mount(false), refusal);
        assert.deepEqual(await Array.fromAsync(container.listBlobsFlat()), []);
        await container.getBlockBlobClient("beside the prefix").upload("x", 1);
        await assert.rejects(mount(true), refusal);
      });
    }

    it("is not listed after an upgrade of a mounted account", async () => {
      await put(ufs, "f", "x");
      becomeDataLake();
      await assert.rejects(names(9), refusal);
    });
  });

  it("keeps a blob that another client writes between the check and the change", async () => {
    const conflict = { code: "Conflict" };
    const write = (expected: string | null) => ufs.write("f", chunksOf("x"), { size: 1, expected });
    await put(ufs, "source", "ours");
    interfere("f");
    await assert.rejects(write(null), conflict);
    const changes: ((expected: string) => Promise<unknown>)[] = [
      (expected) => assert.rejects(write(expected), conflict),
      (expected) => assert.rejects(ufs.rename("source", "f", { of: "file", expected }), conflict),
      (expected) => assert.rejects(ufs.setAttributes("f", { mode: 0o600 }, { expected }), conflict),
      (source) => assert.rejects(ufs.rename("f", "g", { of: "file", source }), { code: "Stale" }),
      (fingerprint) => ufs.delete("f", { of: "file", fingerprint }),
    ];
    for (const change of changes) {
      const base = await put(ufs, "f", "base");
      interfere("f");
      await change(base);
      assert.equal(await read("f"), "theirs");
    }
  });

  it("keeps the source of a rename whose background copy fails", async () => {
    await put(ufs, "from", "content");
    const statuses = ["pending", "pending", "failed"];
    tap.onForward = (_request, _body, onward) => {
      onward.on("response", ({ headers }: IncomingMessage) => {
        if ("x-ms-copy-status" in headers)
          headers["x-ms-copy-status"] = statuses.shift() ?? "success";
      });
    };
    await assert.rejects(ufs.rename("from", "to", { of: "file" }), { code: "Busy" });
    assert.equal(await read("from"), "content");
    statuses.push("pending", "pending");
    await ufs.rename("from", "to", { of: "file" });
    assert.deepEqual(await names(9), ["to"]);
  });

  it("does not report a leased blob as deleted", async () => {
    const fingerprint = await put(ufs, "f", "x");
    await blob("f").getBlobLeaseClient().acquireLease(-1);
    await assert.rejects(ufs.delete("f", { of: "file", fingerprint }), { code: "Busy" });
  });

  it("keeps headers, metadata, tags and the tier through edits and renames", async () => {
    const [metadata, tags] = [{ made_by: "ann" }, { team: "data" }];
    const blobHTTPHeaders = { blobContentType: "text/x-own", blobContentEncoding: "gzip" };
    await blob("f").upload("old", 3, { metadata, tags, blobHTTPHeaders, tier: "Cool" });
    await put(ufs, "f", "edited");
    await ufs.setAttributes("f", { mode: 0o600 });
    await ufs.rename("f", "g", { of: "file" });
    const fingerprint = await put(ufs, "g.new", "saved");
    await ufs.rename("g.new", "g", { of: "file" });
    const found = await blob("g").getProperties();
    assert.deepEqual(
      [found.contentType, found.contentEncoding, found.accessTier, found.metadata?.["made_by"]],
      ["text/x-own", "gzip", "Cool", "ann"],
    );
    assert.deepEqual((await blob("g").getTags()).tags, tags);
    assert.equal(String(await readWhole(ufs, "g", { fingerprint })), "saved");
  });

  it("encodes names that Azure would alter, and never leaves its prefix", async () => {
    const odd = ["..\\secret", "a\x01", "a."];
    for (const name of odd) await put(ufs, name, name);
    assert.deepEqual(await names(1), odd);
    assert.ok(odd.every(mayListOutOfOrder));
    assert.ok(await blob("%B%a%2E").exists());
    await container.getBlockBlobClient("secret").upload("x", 1);
    for (const path of ["%S3%%2E%2E/secret", "%S3%..\\secret"]) {
      await assert.rejects(read(path), { code: "InvalidArgument" });
    }
  });

  it("lists names that UTF-16 and UTF-8 order differently", async () => {
    const all = ["a", "\uff21", "\u{1f600}", "\u{1f601}", "\u{1f602}"].map(latin1Of);
    for (const name of all) await put(ufs, name, "");
    assert.deepEqual(await names(2), all);
  });

  it("continues a long listing from a marker, without missing new blobs", async () => {
    const all = Array.from({ length: 1010 }, (_, i) => String(1000 + i));
    await pMap(all, (name) => blob(name).upload("", 0), { concurrency: 8 });
    assert.deepEqual(await names(400), all);
    tap.requests.length = 0;
    assert.deepEqual(await names(400, "2004"), all.slice(-5));
    assert.equal(tap.requests.length, 1);
    await blob("1999a").upload("", 0);
    assert.deepEqual(await names(400, "1999"), ["1999a", ...all.slice(-10)]);
  });
});
