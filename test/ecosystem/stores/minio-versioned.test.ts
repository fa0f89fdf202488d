import { startMinio } from "../../support/servers/minio.ts";
import { describeContract } from "./support/contract.ts";
import { s3Store } from "./support/s3-store.ts";
import { describeScenario, fullSizes } from "./support/scenario.ts";
import { useStore } from "./support/store.ts";

describe("MinIO with versioning [needs: fuse]", () => {
  const store = useStore(async () =>
    s3Store(await startMinio(), { isVersioned: true, versionsHideKeys: true }),
  );
  describeContract(store);
  describeScenario(store, fullSizes);
});
