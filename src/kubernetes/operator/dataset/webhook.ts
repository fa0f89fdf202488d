/**
 * The admission webhook that gives new pods a preferred affinity for their Datasets' nodes. It
 * answers from memory and never rejects a pod; the API server ignores its failures.
 *
 * Each start creates a CA and publishes it in the webhook's configuration, so no key is stored.
 * The Operator Lifecycle Manager instead supplies a certificate, and restarts the pod to renew it.
 */
import { join } from "node:path";
import type { V1MutatingWebhookConfiguration, V1Pod } from "@kubernetes/client-node";
import { fastify } from "fastify";
import { sleepOn, systemClock } from "../../../lib/clock.ts";
import { readTextFile } from "../../../lib/user-text.ts";
import { createAuthority, issueCertificate } from "../../../security/tls/authority.ts";
import { dayMs } from "../../../security/tls/certificates.ts";
import type { OperatorContext } from "../resource.ts";
import { affinityFor, nodeLabelOf } from "./locality.ts";
import { listDatasets } from "./lookup.ts";

const port = 9443;
const refreshMs = 5000;
const requestTimeoutMs = 10_000;

interface AdmissionReview {
  readonly request: { readonly uid: string; readonly namespace: string; readonly object: V1Pod };
}

/**
 * Serves until the operator stops. `name` is `SERVICE.NAMESPACE.svc`, which is both the server's
 * host name and the name of its MutatingWebhookConfiguration. If `certsDir` is given, serves its
 * tls.crt and tls.key, and leaves the configuration alone.
 */
export async function runWebhook(
  context: OperatorContext,
  name: string,
  certsDir?: string,
): Promise<void> {
  const { signal, logger } = context;
  const { cert, key, ca } = await credentialsOf(name, certsDir);
  let known = new Set<string>();
  const server = fastify({
    https: { cert, key },
    requestTimeout: requestTimeoutMs,
    forceCloseConnections: true,
  });
  // Together with Fastify's body limit of 1 MiB, this bounds the memory that requests from other
  // pods can consume in the operator.
  server.server.maxConnections = 64;
  server.post<{ Body: AdmissionReview }>("/pods", ({ body }) => answer(body, known));
  // Listen on both IP families, unless the node has no IPv6.
  await server.listen({ host: "::", port }).catch(() => server.listen({ host: "0.0.0.0", port }));
  while (!signal.aborted) {
    try {
      const datasets = await listDatasets(context);
      known = new Set(datasets.map(({ metadata }) => nodeLabelOf(metadata)));
      if (ca !== undefined) await publishAuthority(context, name, ca);
    } catch (err) {
      logger.warn({ err }, "cannot refresh the locality webhook");
    }
    await sleepOn(systemClock, refreshMs, signal);
  }
  await server.close();
}

async function credentialsOf(name: string, certsDir: string | undefined) {
  if (certsDir !== undefined) {
    const read = (file: string) => readTextFile(join(certsDir, file));
    return { cert: read("tls.crt"), key: read("tls.key"), ca: undefined };
  }
  const clusterName = "weir-webhook";
  const { certificate, signer } = await createAuthority(clusterName);
  const pem = await issueCertificate(signer, {
    clusterName,
    role: "gateway",
    hosts: [name],
    lifetimeMs: 3650 * dayMs,
  });
  return { cert: pem, key: pem, ca: certificate };
}

function answer({ request }: AdmissionReview, known: ReadonlySet<string>): object {
  const value = affinityFor(request.object, request.namespace, known);
  const patch = value && {
    patchType: "JSONPatch",
    patch: base64(JSON.stringify([{ op: "add", path: "/spec/affinity", value }])),
  };
  const response = { uid: request.uid, allowed: true, ...patch };
  return { apiVersion: "admission.k8s.io/v1", kind: "AdmissionReview", response };
}

/**
 * Writes the CA into the webhook's configuration unless it is already there. This is repeated,
 * because deployment tools may replace the configuration at any time.
 */
async function publishAuthority(
  { kubernetes: { objects } }: OperatorContext,
  name: string,
  certificate: string,
): Promise<void> {
  const target = {
    apiVersion: "admissionregistration.k8s.io/v1",
    kind: "MutatingWebhookConfiguration",
    metadata: { name },
  };
  const caBundle = base64(certificate);
  const { webhooks = [] } = await objects.read<V1MutatingWebhookConfiguration>(target);
  if (webhooks.every(({ clientConfig }) => clientConfig.caBundle === caBundle)) return;
  const changes = webhooks.map((each) => ({ name: each.name, clientConfig: { caBundle } }));
  await objects.apply({ ...target, webhooks: changes }, "weir-operator");
}

function base64(text: string): string {
  return Buffer.from(text).toString("base64");
}
