/** Tests the S3 backend against scripted responses that only AWS, R2 or Google's endpoint send. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer, type IncomingHttpHeaders, type OutgoingHttpHeaders } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { gzipSync } from "node:zlib";
import { pinFingerprint } from "../../../src/lib/pinned-fingerprints.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { regionOf } from "../../../src/ufs/s3/region.ts";
import { openS3 } from "../../../src/ufs/s3/s3.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { put } from "../../contract/ufs.ts";
import { withTempDir } from "../../support/temp-dir.ts";

interface Request {
  /** The method, and the subresource if there is one: `GET`, `GET acl`, `GET list-type`. */
  readonly kind: string;
  readonly key: string;
  readonly query: URLSearchParams;
  readonly headers: IncomingHttpHeaders;
}

interface Answer {
  readonly status?: number;
  readonly headers?: OutgoingHttpHeaders;
  readonly body?: string | Buffer;
}

const subresources = /^(acl|tagging|versioning|encryption|list-type|uploads|uploadId)$/;
const error = (status: number, code: string) => ({
  status,
  body: `<Error><Code>${code}</Code></Error>`,
});
const denied = error(403, "AccessDenied");
const contents = (key: string) => `<Contents><Key>${key}</Key><Size>3</Size></Contents>`;
const page = (inner = "", token?: string) => {
  const more = `<IsTruncated>true</IsTruncated><NextContinuationToken>${token}</NextContinuationToken>`;
  return { body: `<ListBucketResult>${token ? more : ""}${inner}</ListBucketResult>` };
};
const defaults: Record<string, Answer> = {
  HEAD: { headers: { "content-length": 3 } },
  "GET list-type": page(),
  "GET acl": { body: "<AccessControlPolicy/>" },
  "GET tagging": { body: "<Tagging><TagSet/></Tagging>" },
  "GET versioning": { body: "<VersioningConfiguration/>" },
  "GET encryption": error(404, "ServerSideEncryptionConfigurationNotFoundError"),
};

describe("a bucket of a cloud service", () => {
  let requests: Request[];
  let respond: (request: Request) => Answer | undefined;
  let common: OutgoingHttpHeaders;
  let nowMs: number;
  let ufs: UnderFileSystem;
  let endpoint: string;
  const environment = process.env;
  const server = createServer((incoming, response) => {
    const { pathname, searchParams: query } = new URL(incoming.url!, endpoint);
    const subresource = [...query.keys()].find((each) => subresources.test(each));
    const kind = `${incoming.method} ${subresource ?? ""}`.trim();
    const request = { kind, key: pathname.slice(8), query, headers: incoming.headers };
    incoming.resume().on("end", () => {
      requests.push(request);
      const { status = 200, headers, body } = respond(request) ?? defaults[kind] ?? {};
      response.writeHead(status, { etag: '"e"', ...common, ...headers }).end(body);
    });
  });
  const sent = (kind: string) => requests.filter((each) => each.kind === kind);
  const open = () => {
    const options = { endpoint, accessKey: "a", secretKey: "b" };
    return openS3({ bucket: "bucket", prefix: "" }, options, () => nowMs);
  };

  before(async () => {
    await once(server.listen(0, "127.0.0.1"), "listening");
    endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  });
  beforeEach(async () => {
    process.env = { AWS_EC2_METADATA_DISABLED: "true", HOME: "/nonexistent" };
    [requests, respond, common, nowMs] = [[], () => undefined, {}, Date.now()];
    ufs = await open();
  });
  afterEach(async () => {
    process.env = environment;
    await ufs.close();
  });
  after(() => server.close().closeAllConnections());

  describe("that decompresses an object", () => {
    const plain = Buffer.from("row\n".repeat(1000));
    const stored = gzipSync(plain);
    const read = (buffered: boolean) =>
      buffer(ufs.read("f", { offset: 4, length: 8, fingerprint: "e", buffered }));
    const asStored = ({ kind }: Request): Answer => {
      const headers = { "content-encoding": "gzip", "content-length": stored.length };
      if (kind === "HEAD") return { headers };
      const range = { "content-length": 8, "content-range": `bytes 4-11/${stored.length}` };
      return { status: 206, headers: { ...headers, ...range }, body: stored.subarray(4, 12) };
    };

    for (const headers of [{}, { "content-length": plain.length }]) {
      it(`gives the stored bytes after a response with ${JSON.stringify(headers)}`, async () => {
        respond = (request) =>
          request.headers["accept-encoding"] ? asStored(request) : { headers, body: plain };
        for (const buffered of [true, false])
          assert.deepEqual(await read(buffered), stored.subarray(4, 12));
        assert.equal(requests[1]!.headers["accept-encoding"], "gzip, br, zstd");
        assert.doesNotMatch(requests[1]!.headers.authorization!, /accept-encoding/);
      });

      it(`fails if every response has ${JSON.stringify(headers)}`, async () => {
        respond = () => ({ headers, body: plain });
        await assert.rejects(read(false), { code: "ProtocolError" });
        assert.equal(requests.length, 2);
      });
    }

    it("gives the stored size, and never takes a missing one for 0", async () => {
      respond = (request) => (request.headers["accept-encoding"] ? asStored(request) : {});
      assert.equal((await ufs.stat("f", "file"))?.size, stored.length);
      respond = () => ({});
      await assert.rejects(ufs.stat("f", "file"), { code: "ProtocolError" });
    });
  });

  it("refuses another version than the pinned one, even with the same ETag", async () => {
    const headers = { "content-range": "bytes 0-2/3", "x-amz-version-id": "2" };
    respond = ({ kind }) => (kind === "GET" ? { status: 206, headers, body: "new" } : undefined);
    const range = { offset: 0, length: 3, fingerprint: pinFingerprint("e", "1") };
    await assert.rejects(buffer(ufs.read("f", range)), { code: "Stale" });
  });

  describe("in a listing", () => {
    const names = async () => (await ufs.list("", { limit: 9 })).entries.map(({ name }) => name);

    it("has an error inside a 200, which is retried", async () => {
      respond = () => (requests.length === 1 ? error(200, "InternalError") : page(contents("a")));
      assert.deepEqual(await names(), ["a"]);
    });

    it("is not taken to end where the document or its token is missing", async () => {
      respond = () => ({ body: `<ListBucketResult>${contents("a")}` });
      await assert.rejects(names(), { code: "Unavailable" });
      respond = () => ({ status: 204 });
      await assert.rejects(names(), { code: "UfsRejected" });
      respond = () => page(`<IsTruncated>true</IsTruncated>${contents("a")}`);
      await assert.rejects(names(), { code: "ProtocolError" });
    });

    it("has encoded keys only if it says so", async () => {
      respond = () => page(`${contents("a+b%25")}<EncodingType>url</EncodingType>`);
      assert.deepEqual(await names(), ["a b%"]);
      respond = () => page(contents("a+b%") + contents("b&#38;<![CDATA[&lt;]]> "));
      assert.deepEqual(await names(), ["a+b%", "b&&lt; "]);
    });

    it("shows a forbidden object after an empty page", async () => {
      respond = ({ kind, query }) => {
        if (kind === "GET") return denied;
        return query.has("continuation-token") ? page(contents("f")) : page("", "t");
      };
      const reading = buffer(ufs.read("f", { offset: 0, length: 3 }));
      await assert.rejects(reading, { code: "PermissionDenied" });
    });
  });

  describe("after a failed completion", () => {
    const size = 17 * 1024 ** 2;
    const write = () =>
      ufs.write("f", Readable.from([Buffer.alloc(size)]), { size, contentId: "c" });
    async function uploadsAfter(failure: Answer): Promise<number> {
      const records = new Set<string>();
      let isFailing = true;
      respond = ({ kind, key, query }) => {
        if (kind === "PUT") records.add(decodeURIComponent(key));
        if (kind === "DELETE") records.delete(decodeURIComponent(key));
        if (kind === "DELETE uploadId") return denied;
        if (kind === "GET uploadId") return { body: "<ListPartsResult/>" };
        if (kind === "POST uploads")
          return { body: `<R><UploadId>${requests.length}</UploadId></R>` };
        if (kind === "POST uploadId")
          return isFailing ? failure : { body: "<R><ETag>e-2</ETag></R>" };
        if (kind !== "GET list-type") return undefined;
        if (!query.has("continuation-token")) return page("", "t");
        const found = [...records].filter((each) => each.startsWith(query.get("prefix")!));
        return page(found.map(contents).join(""));
      };
      await assert.rejects(write(), { code: failure === denied ? "PermissionDenied" : "Busy" });
      isFailing = false;
      await write();
      return sent("POST uploads").length;
    }

    it("gets a new upload if that was a conflict, even if the old one remains", async () => {
      assert.equal(await uploadsAfter(error(409, "ConditionalRequestConflict")), 2);
    });

    it("otherwise resumes the upload, whose record follows an empty page", async () => {
      assert.equal(await uploadsAfter(denied), 1);
    });
  });

  describe("with an object that reports AES256", () => {
    const header = "x-amz-server-side-encryption";
    const edit = async () => {
      common[header] = "AES256";
      await put(ufs, "f", "new");
      return sent("PUT")
        .filter(({ key }) => key === "f")
        .map(({ headers }) => headers[header]);
    };

    it("applies its default to an edit, without being asked on AWS", async () => {
      common = { server: "AmazonS3" };
      assert.deepEqual([await edit(), sent("GET encryption").length], [[undefined], 0]);
    });

    it("applies its default to an edit on another server", async () => {
      const body = "<C><Rule><BucketKeyEnabled>true</BucketKeyEnabled></Rule></C>";
      respond = ({ kind }) => (kind === "GET encryption" ? { body } : undefined);
      assert.deepEqual(await edit(), [undefined]);
    });

    it("keeps it encrypted if there is no default", async () => {
      assert.deepEqual(await edit(), ["AES256"]);
    });

    it("applies an unknown default once it has denied AES256", async () => {
      respond = ({ kind, headers }) =>
        kind === "GET encryption" || headers[header] ? denied : undefined;
      await edit();
      assert.deepEqual(await edit(), ["AES256", undefined, undefined]);
    });
  });

  describe("that denies requests for tags and ACLs", () => {
    const reads = () => [sent("GET tagging").length, sent("GET acl").length];
    const isRead = ({ kind }: Request) => kind === "GET tagging" || kind === "GET acl";

    it("is asked again only after some minutes", async () => {
      respond = (request) => (isRead(request) ? denied : undefined);
      for (const name of ["a", "b", "c"]) await put(ufs, name, "new");
      assert.deepEqual(reads(), [1, 1]);
      for (const name of ["a", "b", "c", "d", "e"]) await put(ufs, `${name}/f`, "new");
      assert.deepEqual(reads(), [3, 3]);
      nowMs += 301_000;
      await put(ufs, "a", "new");
      assert.deepEqual(reads(), [4, 4]);
    });

    it("is still asked about the prefixes where it allows them", async () => {
      respond = (request) => (isRead(request) && request.key.startsWith("no") ? denied : undefined);
      for (const name of ["no1", "yes1", "no2", "no3", "yes2"]) await put(ufs, `${name}/f`, "new");
      assert.deepEqual(reads(), [5, 5]);
    });

    it("does not get each upload twice", async () => {
      const grant = "<Grant><Grantee><ID>x</ID></Grantee><Permission>READ</Permission></Grant>";
      respond = ({ kind, headers }) => {
        if (kind === "GET acl")
          return { body: `<P><AccessControlList>${grant}</AccessControlList></P>` };
        return headers["x-amz-grant-read"] ? denied : undefined;
      };
      for (const name of ["a", "b", "c"]) await put(ufs, name, "new");
      assert.equal(sent("PUT").filter(({ key }) => key.length === 1).length, 4);
    });
  });

  describe("that sends version ids", () => {
    const enabled = { body: "<V><Status>Enabled</Status></V>" };
    const cases: Record<string, [Answer | undefined, string, boolean]> = {
      "has no versioning": [undefined, "MinIO", false],
      "does not know versioning": [error(501, "NotImplemented"), "other", false],
      "is R2 and refuses the question": [denied, "cloudflare", false],
      "is AWS and refuses the question": [denied, "AmazonS3", true],
      "has versioning": [enabled, "cloudflare", true],
    };
    for (const [name, [answer, server, keeps]] of Object.entries(cases)) {
      it(`${keeps ? "keeps" : "keeps no"} versions if it ${name}`, async () => {
        common = { server, "x-amz-version-id": "7" };
        respond = ({ kind }) => (kind === "GET versioning" ? answer : undefined);
        await put(ufs, "f", "new");
        for (let i = 0; i < 2; i++)
          assert.equal((await ufs.versionOf!("f", "e")) !== "unversioned", keeps);
        assert.equal(sent("GET versioning").length, 1);
      });
    }
  });

  describe("without the option region", () => {
    it("is addressed in the workers' region", async () => {
      process.env["AWS_REGION"] = "eu-west-1";
      await ufs.close();
      ufs = await open();
      await ufs.list("", { limit: 0 });
      assert.match(requests[0]!.headers.authorization!, /\/eu-west-1\/s3\//);
    });

    it("takes the first region of the SDK's chain", () =>
      withTempDir(async (directory) => {
        assert.equal(await regionOf({}), "us-east-1");
        const file = (process.env["AWS_CONFIG_FILE"] = join(directory, "config"));
        await writeFile(file, "[default]\nregion=eu-north-1\n[profile p]\nregion=sa-east-1\n");
        assert.equal(await regionOf({ endpoint }), "eu-north-1");
        assert.equal(await regionOf({ profile: "p" }), "sa-east-1");
        process.env["AWS_DEFAULT_REGION"] = "ap-south-1";
        assert.equal(await regionOf({}), "ap-south-1");
        assert.equal(await regionOf({ region: "given" }), "given");
        assert.equal(await regionOf({ endpoint: "https://a.r2.cloudflarestorage.com" }), "auto");
      }));

    it("takes the instance's region only for AWS", async () => {
      process.env = { HOME: "/nonexistent", AWS_EC2_METADATA_SERVICE_ENDPOINT: endpoint };
      respond = () => ({ body: "ca-central-1" });
      assert.deepEqual([await regionOf({ endpoint }), requests.length], ["us-east-1", 0]);
      assert.equal(await regionOf({}), "ca-central-1");
    });
  });

  it("is refused without a request if it is a directory bucket", async () => {
    for (const name of ["b--usw2-az1--x-s3", "b--usw2-az1--xa-s3"]) {
      const options = { endpoint, anonymous: "true" };
      const trial = openUfs({ uri: `s3://${name}/d`, readOnly: true, options, isTrial: true });
      await assert.rejects(trial, { code: "InvalidArgument", message: /directory bucket/ });
      const root = await openUfs({ uri: `s3://${name}`, readOnly: false, options });
      await assert.rejects(root.checkWritable!(), /directory bucket/).finally(() => root.close());
    }
    assert.equal(requests.length, 0);
  });
});
