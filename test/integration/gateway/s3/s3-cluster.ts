/** A cluster, a gateway and an S3 client that the tests of one `describe` share. */
import type { S3Client } from "@aws-sdk/client-s3";
import type { LocalClusterOptions } from "../../../support/local-cluster.ts";
import { s3ClientOf, s3KeyOf, type TestKey } from "../../../support/s3-api.ts";
import { useGatewayCluster } from "../gateway-cluster.ts";

/** Registers hooks. The fields are set before the first test. The key is the superuser's. */
export function useS3Cluster(options: Partial<LocalClusterOptions> = {}) {
  const parts = Object.assign(useGatewayCluster(options), {} as { key: TestKey; s3: S3Client });
  before(async () => {
    parts.key = await s3KeyOf(parts.cluster);
    parts.s3 = s3ClientOf(parts.gateway, parts.key);
  });
  after(() => parts.s3?.destroy());
  return parts;
}
