import { randomUUID } from "node:crypto";
import { buffer } from "node:stream/consumers";
import { ContainerSASPermissions } from "@azure/storage-blob";
import { unsafeInAzure } from "../../../src/lib/escaped-names.ts";
import { azureDialect } from "../../support/hostile/dialects.ts";
import { Azurite } from "../../support/servers/azurite.ts";
import { describeContract } from "./support/contract.ts";
import { describeHostile } from "./support/hostile.ts";
import { describeRefusals, objectStoreProbes } from "./support/probes.ts";
import { describeRequests } from "./support/requests.ts";
import { describeScenario, fullSizes } from "./support/scenario.ts";
import { type TestStore, useStore } from "./support/store.ts";
import { describeTrees } from "./support/trees.ts";

async function start(): Promise<TestStore & { withSas: TestStore }> {
  const azurite = await Azurite.start();
  const { origin, pathname } = new URL(azurite.options.endpoint);
  const storeFor = (credentials: "accountKey" | "sasToken"): TestStore => ({
    async createBucket() {
      const container = azurite.container(randomUUID());
      await container.create();
      const { account, accountKey } = azurite.options;
      const permissions = ContainerSASPermissions.parse("rwdlt");
      const url = await container.generateSasUrl({ permissions, expiresOn: new Date("2100") });
      const secret = { accountKey, sasToken: new URL(url).search.slice(1) }[credentials];
      const blob = (key: string) => container.getBlockBlobClient(key);
      return {
        origin,
        target: (via = origin) => ({
          uri: `az://${container.containerName}`,
          options: { account, [credentials]: secret, endpoint: via + pathname },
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
  });
  return { ...storeFor("accountKey"), withSas: storeFor("sasToken") };
}

describe("Azurite [needs: fuse]", () => {
  const store = useStore(start);
  describeRequests(store, { create: 1, overwrite: 2, chmod: 5, rename: 9 });
  describeContract(store, { encodedNames: unsafeInAzure });
  describeHostile(() => store().withSas, { dialect: azureDialect, encodedNames: unsafeInAzure });
  describeTrees(store);
  describeRefusals(store, {
    ...objectStoreProbes,
    "uncommitted blocks": ({ method, query }) =>
      method === "GET" && query.includes("comp=blocklist"),
  });
  describeScenario(store, fullSizes);
});
