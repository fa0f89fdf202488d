import { startMinio } from "../../support/servers/minio.ts";
import { describeContract } from "./support/contract.ts";
import { s3Store } from "./support/s3-store.ts";
import { describeScenario, fullSizes } from "./support/scenario.ts";
import { useStore } from "./support/store.ts";
import { describeTrees } from "./support/trees.ts";

describe("MinIO [needs: fuse]", () => {
  const store = useStore(async () => s3Store(await startMinio()));
  describeContract(store);
  describeTrees(store);
  describeScenario(store, fullSizes);
});
