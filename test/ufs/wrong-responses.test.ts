/** Responses of Google Cloud Storage, Azure and WebHDFS, or of a gateway before them, that do not fit. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { fingerprintAt } from "../../src/ufs/gcs/resources.ts";
import { openUfs } from "../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../src/ufs/types.ts";
import { emptyStores } from "../support/servers/empty-stores.ts";

/** A body without a Content-Length among the headers is chunked. */
type Answer = [status: number, headers: Record<string, string | number>, body: string];

const json = (body: unknown, status = 200): Answer => [status, {}, JSON.stringify(body)];
const sized = (status: number, headers: Answer[1], body: string): Answer => [
  status,
  { ...headers, "content-length": body.length },
  body,
];
const loginPage = sized(200, { "content-type": "text/html" }, "<html>Sign in</html>");
const redirect: Answer = [302, {}, ""];
const protocolError = { code: "ProtocolError" };

describe("A response that does not match its request", () => {
  let server: Server;
  let ufs: UnderFileSystem;
  let answer: (request: IncomingMessage) => Answer | "cut";

  function respond(request: IncomingMessage, response: ServerResponse): void {
    const chosen = answer(request.resume());
    if (chosen === "cut")
      response.writeHead(200, { "content-length": 99 }).write("{", () => response.destroy());
    else response.writeHead(chosen[0], chosen[1]).end(chosen[2]);
  }

  function useStore(kind: keyof typeof emptyStores): void {
    beforeEach(async () => {
      server = createServer(respond).listen(0, "127.0.0.1");
      await once(server, "listening");
      const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
      const [uri, options] = emptyStores[kind](origin);
      ufs = await openUfs({ uri, options, readOnly: false });
    });
    afterEach(async () => {
      await ufs.close();
      server.close().closeAllConnections();
    });
  }

  /** Defines tests that read "2345" from a file with the content "0123456789". */
  function describeReads(
    fingerprint: string,
    serve: (content: Answer) => typeof answer,
    cases: Record<string, [content: Answer, outcome: string]>,
  ): void {
    for (const [name, [content, outcome]] of Object.entries(cases)) {
      it(`gives ${outcome} for a read that is answered with ${name}`, async () => {
        answer = serve(content);
        let read = "";
        const options = { offset: 2, length: 4, size: 10, fingerprint };
        try {
          for await (const chunk of ufs.read("f", options)) read += String(chunk);
        } catch (thrown) {
          read += (thrown as { code: string }).code;
        }
        assert.equal(read, outcome);
      });
    }
  }

  /** The cases of a store that takes a Range header. `version` are the headers of the wanted one. */
  function rangeCases(version: Answer[1]): Record<string, [Answer, string]> {
    const range = (text: string, body: string) =>
      sized(206, { ...version, "content-range": `bytes ${text}` }, body);
    const unsatisfiable = sized(416, { "x-ms-error-code": "InvalidRange" }, "");
    return {
      "the range": [range("2-5/10", "2345"), "2345"],
      "a later range": [range("3-6/10", "3456"), "ProtocolError"],
      "a length that contradicts the range": [range("2-5/10", "23"), "ProtocolError"],
      "a range without its position": [sized(206, version, "6789"), "ProtocolError"],
      "another size": [range("2-5/7", "abcd"), "Stale"],
      "416 inside the file": [unsatisfiable, "Stale"],
      "no content": [sized(204, version, ""), "ProtocolError"],
    };
  }

  function describeListings(others: Record<string, Answer>): void {
    for (const [name, page] of Object.entries({ "a login page": loginPage, ...others })) {
      it(`does not take ${name} for an empty directory`, async () => {
        answer = () => page;
        await assert.rejects(ufs.list("", { limit: 9 }), protocolError);
      });
    }
  }

  describe("from Google Cloud Storage", () => {
    useStore("gcs");
    const version = { "x-goog-generation": "5" };
    const range = { "content-range": "bytes 2-5/10" };
    describeReads(
      fingerprintAt("f", "5"),
      (content) =>
        ({ url }) =>
          url!.includes("alt=media") ? content : json({}, 404),
      {
        ...rangeCases(version),
        "the whole object": [sized(200, version, "0123456789"), "2345"],
        "a login page": [loginPage, "Stale"],
        "another generation": [sized(206, { ...range, "x-goog-generation": "6" }, "abcd"), "Stale"],
        "the end of another generation": [sized(416, { "x-goog-generation": "6" }, ""), "Stale"],
        "decompressed bytes": [
          [200, { ...version, "x-goog-stored-content-encoding": "gzip" }, "abcdefghij"],
          "ProtocolError",
        ],
      },
    );
    describeListings({ "an error in a 200": json({ error: { code: 503 } }), "an array": json([]) });

    it("does not describe a file by another object, or by nothing", async () => {
      for (const resource of [{}, { name: "g", generation: "5", size: "1" }]) {
        answer = () => json(resource);
        await assert.rejects(ufs.stat("f", "file"), protocolError);
      }
    });

    it("asks again for a page that breaks off", async () => {
      const answers: (Answer | "cut")[] = ["cut", json({ prefixes: ["d/"] })];
      answer = () => answers.shift()!;
      assert.equal((await ufs.list("", { limit: 9 })).entries[0]?.name, "d");
    });

    it("ends a listing that does not advance", async () => {
      answer = () => json({ nextPageToken: "same" });
      await assert.rejects(ufs.list("", { limit: 9 }), protocolError);
    });
  });

  describe("from Azure", () => {
    useStore("azure");
    const version = { etag: '"0x5"' };
    const range = { "content-range": "bytes 2-5/10" };
    const replaced = sized(200, { etag: '"0x6"' }, "abcdefghij");
    describeReads(
      "0x5",
      (content) =>
        ({ method }) =>
          method === "GET" ? content : replaced,
      {
        ...rangeCases(version),
        "the whole blob": [sized(200, version, "0123456789"), "ProtocolError"],
        "a login page": [loginPage, "ProtocolError"],
        "another ETag": [sized(206, { ...range, etag: '"0x6"' }, "abcd"), "Stale"],
        "converted bytes": [sized(206, { ...range, etag: 'W/"0x5"' }, "abcd"), "ProtocolError"],
      },
    );
    const xml = (body: string) => sized(200, { "content-type": "application/xml" }, body);
    describeListings({
      "an error in a 200": xml("<Error><Code>InternalError</Code></Error>"),
      "a page that repeats itself": xml(
        "<EnumerationResults><Blobs/><NextMarker>same</NextMarker></EnumerationResults>",
      ),
    });

    it("does not take a document that ends early for the last page", async () => {
      const start = "<EnumerationResults><Blobs><BlobPrefix><Name>d/</Name></BlobPrefix></Blobs>";
      const end = "<NextMarker/></EnumerationResults>";
      const answers = [xml(start), xml(start.replace("d/", "e/") + end)];
      answer = () => answers.shift()!;
      assert.equal((await ufs.list("", { limit: 9 })).entries[0]?.name, "e");
    });

    it("does not describe a file by a login page", async () => {
      answer = () => loginPage;
      await assert.rejects(ufs.stat("f", "file"), protocolError);
    });
  });

  describe("from WebHDFS", () => {
    useStore("webhdfs");
    const file = { type: "FILE", fileId: 5, modificationTime: 0, length: 10, permission: "644" };
    const page = (names: string[], remainingEntries: number) => {
      const FileStatus = names.map((pathSuffix) => ({ ...file, pathSuffix }));
      const partialListing = { FileStatuses: { FileStatus } };
      return json({ DirectoryListing: { partialListing, remainingEntries } });
    };
    describeReads(
      "5.0.10",
      (content) =>
        ({ url }) =>
          url!.includes("op=OPEN") ? content : json({ FileStatus: file }),
      {
        "the range": [sized(200, {}, "2345"), "2345"],
        "the range in chunks": [[200, {}, "2345"], "2345"],
        "the whole file": [sized(200, {}, "0123456789"), "ProtocolError"],
        "the whole file in chunks": [[200, {}, "0123456789"], "ProtocolError"],
        "compressed bytes": [sized(200, { "content-encoding": "gzip" }, "abcd"), "ProtocolError"],
        "a short login page": [[200, { "content-type": "text/html" }, "<p>"], "ProtocolError"],
        "a redirect to nowhere": [[307, {}, "gone"], "ProtocolError"],
      },
    );
    describeListings({ "an empty object": json({}), "a redirect": redirect });

    it("does not take a gateway's answer for a missing file", async () => {
      for (const foreign of [json({}), sized(404, {}, "No such topology"), redirect]) {
        answer = () => foreign;
        await assert.rejects(ufs.stat("f"), protocolError);
      }
    });

    it("does not take a gateway's answer for a change", async () => {
      for (const foreign of [json({}), redirect]) {
        answer = ({ method }) => (method === "GET" ? json({ FileStatus: file }) : foreign);
        await assert.rejects(ufs.delete("f", { of: "file" }), protocolError);
        await assert.rejects(ufs.rename("f", "g", { of: "file" }), protocolError);
      }
    });

    it("reports a directory that was not created", async () => {
      const missing = json({ RemoteException: { exception: "FileNotFoundException" } }, 404);
      answer = ({ method }) => (method === "GET" ? missing : json({ boolean: false }));
      await assert.rejects(ufs.mkdir("d"), { code: "UfsRejected" });
    });

    it("does not publish a file that a datanode has stored in part", async () => {
      const operations: unknown[] = [];
      answer = ({ url, headers }) => {
        const op = /op=(\w+)/.exec(url!)?.[1];
        operations.push(op);
        if (op === "CREATE") return [307, { location: `http://${headers.host}/datanode` }, ""];
        return json({ FileStatus: file, boolean: true });
      };
      const source = ReadableStream.from([Buffer.alloc(11)]);
      await assert.rejects(ufs.write("f", source, { size: 11 }), protocolError);
      assert.ok(!operations.includes("RENAME"));
    });

    it("lists past pages that are short, empty or cut", async () => {
      const answers: (Answer | "cut")[] = [page(["a"], 2), page([], 2), "cut", page(["b", "c"], 0)];
      answer = () => answers.shift()!;
      const { entries, last } = await ufs.list("", { limit: 9 });
      assert.deepEqual([entries.map(({ name }) => name), last], [["a", "b", "c"], true]);
    });

    it("removes a directory whose hidden files take several pages", async () => {
      const pages = [page([".weir-tmp-1"], 1), page([".weir-tmp-2"], 0)];
      const deleted: string[] = [];
      answer = ({ method, url }) => {
        if (method === "DELETE") deleted.push(/v1\/([^?]*)/.exec(url!)![1]!);
        if (url!.includes("LISTSTATUS")) return pages.shift()!;
        return json({ FileStatus: { type: "DIRECTORY" }, boolean: true });
      };
      await ufs.delete("d", { of: "emptyDirectory" });
      assert.deepEqual(deleted, ["d/.weir-tmp-1", "d/.weir-tmp-2", "d"]);
    });
  });
});
