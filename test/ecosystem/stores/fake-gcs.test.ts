import { randomUUID } from "node:crypto";
import { gcsDialect } from "../../support/hostile/dialects.ts";
import { startFakeGcs } from "../../support/servers/fake-gcs.ts";
import { describeContract } from "./support/contract.ts";
import { describeHostile } from "./support/hostile.ts";
import { describeRefusals, objectStoreProbes } from "./support/probes.ts";
import { describeRequests } from "./support/requests.ts";
import { describeScenario, fullSizes } from "./support/scenario.ts";
import { type TestStore, useStore } from "./support/store.ts";
import { describeTrees } from "./support/trees.ts";

async function start(): Promise<TestStore> {
  const gcs = await startFakeGcs();
  const origin = gcs.options.endpoint;
  return {
    async createBucket() {
      const bucket = await gcs.createBucket(randomUUID());
      return {
        origin,
        target: (endpoint = origin) => ({
          uri: `gs://${bucket.name}`,
          options: { ...gcs.options, endpoint },
        }),
        put: (key, content) => bucket.file(key).save(content, { resumable: false }),
        get: async (key) => (await bucket.file(key).download({ validation: false }))[0],
        keys: async () => (await bucket.getFiles())[0].map(({ name }) => name),
      };
    },
    close: () => gcs.close(),
  };
}

describe("fake-gcs-server [needs: fuse]", () => {
  const store = useStore(start);
  describeRequests(store, { create: 1, overwrite: 2, chmod: 2, rename: 9 });
  describeContract(store, { encodedNames: /[\r\n]/ });
  describeHostile(store, { dialect: gcsDialect, encodedNames: /[\r\n]/ });
  describeTrees(store, { updatesInPlace: true });
  describeRefusals(store, {
    ...objectStoreProbes,
    "the kind of namespace": ({ path }) => path.endsWith("/storageLayout"),
  });
  describeScenario(store, fullSizes);
});
