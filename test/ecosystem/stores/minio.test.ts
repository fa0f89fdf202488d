import { s3Dialect } from "../../support/hostile/dialects.ts";
import { startMinio } from "../../support/servers/minio.ts";
import { describeContract } from "./support/contract.ts";
import { describeHostile } from "./support/hostile.ts";
import { s3Store } from "./support/s3-store.ts";
import { describeScenario, fullSizes } from "./support/scenario.ts";
import { useStore } from "./support/store.ts";
import { describeTrees } from "./support/trees.ts";

describe("MinIO [needs: fuse]", () => {
  const store = useStore(async () => s3Store(await startMinio()));
  describeContract(store);
  describeHostile(store, { dialect: s3Dialect(), tricks: ["conflict", "error in a 200"] });
  describeTrees(store);
  describeScenario(store, fullSizes);
});
