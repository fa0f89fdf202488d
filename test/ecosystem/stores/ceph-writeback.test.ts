import { s3Server } from "../../support/servers/s3-server.ts";
import { s3Store } from "./support/s3-store.ts";
import { describeScenario, smallSizes } from "./support/scenario.ts";
import { useStore } from "./support/store.ts";

describe("Write-back on Ceph with versioning [needs: fuse] [needs: s3]", () => {
  const store = useStore(async () => s3Store(await s3Server(), { isVersioned: true }));
  describeScenario(store, smallSizes);
});
