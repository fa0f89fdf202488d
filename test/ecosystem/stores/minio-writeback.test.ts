import { startMinio } from "../../support/servers/minio.ts";
import { s3Store } from "./support/s3-store.ts";
import { describeScenario, smallSizes } from "./support/scenario.ts";
import { useStore } from "./support/store.ts";

describe("Write-back on MinIO with versioning [needs: fuse]", () => {
  const store = useStore(async () =>
    s3Store(await startMinio(), { isVersioned: true, versionsHideKeys: true }),
  );
  describeScenario(store, smallSizes);
});
