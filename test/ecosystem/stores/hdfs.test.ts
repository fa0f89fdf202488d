import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import http from "node:http";
import type { FileStatus } from "../../../src/ufs/webhdfs/client.ts";
import { startHdfs } from "../hdfs/mini-hdfs.ts";
import { describeContract } from "./support/contract.ts";
import { describeRefusals } from "./support/probes.ts";
import { describeScenario, fullSizes } from "./support/scenario.ts";
import { type TestBucket, type TestStore, useStore } from "./support/store.ts";

async function createDirectory(origin: string): Promise<TestBucket> {
  const root = randomUUID();
  async function call(key: string, op: string, request: RequestInit = {}): Promise<Response> {
    const path = key.split("/").map(encodeURIComponent).join("/");
    const url = `${origin}/webhdfs/v1/${root}/${path}?user.name=hdfs&op=${op}`;
    const response = await fetch(url, request);
    assert.ok(response.ok, `${op} ${key}: ${response.status}`);
    return response;
  }
  async function keysBelow(prefix: string): Promise<string[]> {
    const response = await call(prefix, "LISTSTATUS");
    const listing = (await response.json()) as { FileStatuses: { FileStatus: FileStatus[] } };
    const keys: string[] = [];
    for (const { pathSuffix, type } of listing.FileStatuses.FileStatus) {
      const key = prefix + pathSuffix;
      keys.push(...(type === "FILE" ? [key] : [`${key}/`, ...(await keysBelow(`${key}/`))]));
    }
    return keys;
  }
  const mkdir = (key: string) => call(key, "MKDIRS", { method: "PUT" });
  await mkdir("");
  return {
    origin,
    mkdir,
    target: (via = origin) => ({
      uri: `webhdfs://${new URL(via).host}/${root}`,
      options: { user: "hdfs" },
    }),
    async put(key, content) {
      const op = "CREATE&overwrite=true&noredirect=true";
      const response = await call(key, op, { method: "PUT" });
      const { Location } = (await response.json()) as { Location: string };
      // `fetch` rejects the "100 Continue" that a datanode sends unasked.
      const upload = http.request(Location, { method: "PUT" }).end(content);
      const [stored] = (await once(upload, "response")) as [http.IncomingMessage];
      assert.equal(stored.resume().statusCode, 201);
    },
    get: async (key) => Buffer.from(await (await call(key, "OPEN")).arrayBuffer()),
    keys: () => keysBelow(""),
  };
}

async function start(): Promise<TestStore> {
  const hdfs = await startHdfs(1, "default");
  return {
    createBucket: () => createDirectory(`http://${hdfs.address}`),
    close: () => hdfs.close(),
  };
}

describe("HDFS [needs: fuse] [needs: maven]", () => {
  const store = useStore(start);
  describeContract(store, { makesLinks: false });
  describeRefusals(store, { "a change of owner": ({ query }) => query.includes("op=SETOWNER") });
  // A block has 128 MiB.
  describeScenario(store, { ...fullSizes, largeFileBytes: 129 * 1024 ** 2 });
});
