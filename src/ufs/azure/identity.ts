/** The workers' Entra ID identity. */
import type { HttpClient } from "@azure/core-rest-pipeline";
import type { TokenCredential } from "@azure/identity";
import { WeirError } from "../../lib/errors.ts";
import { agentFor } from "../../lib/proxy/agents.ts";
import { proxyFailureIn } from "../../lib/proxy/connection.ts";

/** Keeps the SDK from parsing the proxy variables. Weir's agents take this setting's place. */
export const proxyOptions = { host: "http://unused.invalid", port: 80 };

/** Returns the SDK's default credential chain under Weir's proxy rules. */
export async function defaultCredential(): Promise<TokenCredential> {
  const { DefaultAzureCredential, ManagedIdentityCredential } = await import("@azure/identity");
  const client = (await import("@azure/core-rest-pipeline")).createDefaultHttpClient();
  /** The SDK reports a failed request without its reason. */
  let proxyFailure: string | undefined;
  const httpClient: HttpClient = {
    async sendRequest(request) {
      request.agent = agentFor(new URL(request.url));
      try {
        const response = await client.sendRequest(request);
        proxyFailure = undefined;
        return response;
      } catch (thrown) {
        proxyFailure = proxyFailureIn(thrown);
        // Drop the code, so that the SDK's slow retries do not hide the reason behind a timeout.
        throw proxyFailure === undefined ? thrown : new Error(proxyFailure);
      }
    },
  };
  const options = { httpClient, proxyOptions };
  const { AZURE_TOKEN_CREDENTIALS: only, AZURE_CLIENT_ID: clientId } = process.env;
  // With this one value, the default chain drops its options.
  const chain =
    only?.trim().toLowerCase() === "managedidentitycredential"
      ? new ManagedIdentityCredential({ ...options, ...(clientId && { clientId }) })
      : new DefaultAzureCredential(options);
  return {
    getToken: (...request) =>
      chain.getToken(...request).catch((thrown: unknown) => {
        if (proxyFailure === undefined) throw thrown;
        throw new WeirError("Unavailable", `Cannot sign in to Entra ID: ${proxyFailure}`);
      }),
  };
}
