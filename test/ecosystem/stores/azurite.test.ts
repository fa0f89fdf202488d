import { randomUUID } from "node:crypto";
import { buffer } from "node:stream/consumers";
import { unsafeInAzure } from "../../../src/lib/escaped-names.ts";
import { Azurite } from "../../support/servers/azurite.ts";
import { describeContract } from "./support/contract.ts";
import { describeRefusals, objectStoreProbes } from "./support/probes.ts";
import { describeRequests } from "./support/requests.ts";
import { describeScenario, fullSizes } from "./support/scenario.ts";
import { type TestStore, useStore } from "./support/store.ts";
import { describeTrees } from "./support/trees.ts";

async function start(): Promise<TestStore> {
  const azurite = await Azurite.start();
  const { origin, pathname } = new URL(azurite.options.endpoint);
  return {
    async createBucket() {
      const container = azurite.container(randomUUID());
      await container.create();
      const blob = (key: string) => container.getBlockBlobClient(key);
      return {
        origin,
        target: (via = origin) => ({
          uri: `az://${container.containerName}`,
          options: { ...azurite.options, endpoint: via + pathname },
        }),
        put: (key, content) => blob(key).upload(content, Buffer.byteLength(content)),
        get: async (key) => buffer((await blob(key).download()).readableStreamBody!),
        async keys() {
          const keys: string[] = [];
          for await (const { name } of container.listBlobsFlat()) keys.push(name);
          return keys;
        },
      };
    },
    close: () => azurite.close(),
  };
}

describe("Azurite [needs: fuse]", () => {
  const store = useStore(start);
  describeRequests(store, { create: 1, overwrite: 2, chmod: 5, rename: 9 });
  describeContract(store, { encodedNames: unsafeInAzure });
  describeTrees(store);
  describeRefusals(store, {
    ...objectStoreProbes,
    "the kind of account": ({ query }) => query.includes("restype=account"),
    "uncommitted blocks": ({ method, query }) =>
      method === "GET" && query.includes("comp=blocklist"),
  });
  describeScenario(store, fullSizes);
});
