/** The SQS queue to which a bucket sends its notifications. */
import { queueOption } from "../../lib/s3-limits.ts";
import { mountRefusal } from "../errors.ts";
import { loadCaCertificates } from "../http/ca-certificates.ts";
import { connectionsOf } from "./connections.ts";
import { credentialsOf } from "./credentials.ts";
import { bucketOptionsOf } from "./options.ts";
import { regionOf } from "./region.ts";

export interface QueueMessage {
  readonly body: string;
  readonly receipt: string;
}

/** The methods throw the SDK's errors. */
export interface Queue {
  /** Returns up to 10 messages, after waiting up to `waitSeconds` (at most 20) for the first. */
  receive(waitSeconds: number, signal: AbortSignal): Promise<QueueMessage[]>;
  /** Deletes 1 to 10 messages. */
  delete(messages: readonly QueueMessage[], signal: AbortSignal): Promise<void>;
  close(): void;
}

/** Opens the queue of a mount with its credentials. @throws WeirError `InvalidArgument` */
export async function openQueue(
  uri: string,
  options: Readonly<Record<string, string>>,
): Promise<Queue> {
  const bucketOptions = bucketOptionsOf(options, uri);
  const QueueUrl = options[queueOption]!;
  const { origin, hostname } = new URL(QueueUrl);
  const ca = await loadCaCertificates(options["caFile"], mountRefusal(uri));
  const { SQS } = await import("@aws-sdk/client-sqs");
  const ownRegion = /(?:^|\.)sqs(?:-fips)?\.([a-z]+(?:-[a-z]+)+-\d+)\./.exec(hostname)?.[1];
  const config = {
    ...(await credentialsOf(options, bucketOptions, ca)).settings,
    endpoint: origin,
    region: ownRegion ?? (await regionOf({ endpoint: origin, ...options })),
    ...connectionsOf(ca),
  };
  const client = new SQS(config);
  return {
    async receive(WaitTimeSeconds, abortSignal) {
      const request = { QueueUrl, WaitTimeSeconds, MaxNumberOfMessages: 10 };
      const { Messages = [] } = await client.receiveMessage(request, { abortSignal });
      return Messages.map((each) => ({ body: each.Body ?? "", receipt: each.ReceiptHandle! }));
    },
    async delete(messages, abortSignal) {
      // A message whose deletion fails is delivered again, which is harmless.
      const Entries = messages.map(({ receipt }, i) => ({ Id: String(i), ReceiptHandle: receipt }));
      await client.deleteMessageBatch({ QueueUrl, Entries }, { abortSignal });
    },
    close: () => client.destroy(),
  };
}
