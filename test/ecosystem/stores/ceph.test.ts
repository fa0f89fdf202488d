import { s3Server } from "../../support/servers/s3-server.ts";
import { describeContract } from "./support/contract.ts";
import { s3Store } from "./support/s3-store.ts";
import { describeRequests } from "./support/requests.ts";
import { describeScenario, fullSizes } from "./support/scenario.ts";
import { useStore } from "./support/store.ts";
import { describeTrees } from "./support/trees.ts";

describe("Ceph [needs: fuse] [needs: s3]", () => {
  const store = useStore(async () => s3Store(await s3Server()));
  describeRequests(store, { create: 2, overwrite: 4, chmod: 4, rename: 7 });
  describeContract(store);
  describeTrees(store);
  describeScenario(store, fullSizes);
});
