/** Chooses the region of a mount's first request. A response can name another one (client.ts). */
import { awsServer } from "./role-options.ts";

/** The SDK requires a region. S3-compatible servers that have none accept this one. */
const fallbackRegion = "us-east-1";

/**
 * Returns the option `region`, or else follows the SDK's chain: the environment, the profile, and the
 * metadata of an EC2 instance. A private network may reach S3 and STS only in its own region.
 */
export async function regionOf(options: Readonly<Record<string, string>>): Promise<string> {
  const { AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL } = process.env;
  const { region, endpoint = AWS_ENDPOINT_URL_S3 ?? AWS_ENDPOINT_URL, profile } = options;
  if (region !== undefined) return region;
  // R2 refuses the regions of AWS, and does not name its own.
  if (/\.r2\.cloudflarestorage\.com\b/i.test(endpoint ?? "")) return "auto";
  const { loadConfig, NODE_REGION_CONFIG_FILE_OPTIONS, NODE_REGION_CONFIG_OPTIONS } = await import(
    "@smithy/core/config"
  );
  // The instance's region says nothing about another server, and outside EC2 asking takes a second.
  const asksInstance = endpoint === undefined || awsServer.test(endpoint);
  const sources = {
    ...NODE_REGION_CONFIG_OPTIONS,
    // The AWS CLI and boto3 read the second variable.
    environmentVariableSelector: (env: Record<string, string | undefined>) =>
      env["AWS_REGION"] || env["AWS_DEFAULT_REGION"] || undefined,
    ...(!asksInstance && { default: fallbackRegion }),
  };
  const files = {
    ...NODE_REGION_CONFIG_FILE_OPTIONS,
    ignoreCache: true,
    ...(profile && { profile }),
  };
  return loadConfig(sources, files)().catch(() => fallbackRegion);
}
