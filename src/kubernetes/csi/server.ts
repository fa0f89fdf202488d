/** The gRPC servers: the CSI Identity and Node services, and the registration with kubelet. */
import { rmSync } from "node:fs";
import { resolve } from "node:path";
import { promisify } from "node:util";
import { type handleUnaryCall, Server, ServerCredentials, status } from "@grpc/grpc-js";
import { type ErrorCode, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { mountAt } from "../../lib/os/mount-table.ts";
import { packageVersion } from "../../lib/package.ts";
import { kubernetesError } from "../client.ts";
import type { Mounts } from "./mounts.ts";
import {
  identityService,
  nodeService,
  type PublishRequest,
  registrationService,
  type RegistrationStatus,
  type UnpublishRequest,
} from "./protocol.ts";
import { parseVolume } from "./volume.ts";

export interface DriverOptions {
  readonly driverName: string;
  readonly nodeName: string;
  /** kubelet's `--root-dir`. Its subdirectories have the same paths in this container. */
  readonly kubeletDir: string;
  readonly mounts: Mounts;
  readonly logger: Logger;
  readonly onRegistration: (status: RegistrationStatus) => void;
}

const statusOf: Partial<Record<ErrorCode, status>> = {
  InvalidArgument: status.INVALID_ARGUMENT,
  QuotaExceeded: status.RESOURCE_EXHAUSTED,
  Busy: status.ABORTED,
};

/** Starts both servers. Returns a function that closes them, which unregisters the driver. */
export async function serveDriver(options: DriverOptions): Promise<() => void> {
  const { driverName: name, nodeName, kubeletDir, mounts } = options;
  const endpoint = resolve(kubeletDir, "plugins", name, "csi.sock");
  const onTarget = targetHandlers(options);
  const driver = new Server();
  driver.addService(identityService, {
    GetPluginInfo: answer({ name, vendorVersion: packageVersion() }),
    GetPluginCapabilities: answer({}),
    Probe: answer({}),
  });
  driver.addService(nodeService, {
    NodeGetInfo: answer({ nodeId: nodeName }),
    NodeGetCapabilities: answer({}),
    NodePublishVolume: onTarget("Cannot mount the volume", (request: PublishRequest, target) =>
      mounts.publish(parseVolume(request), target),
    ),
    NodeUnpublishVolume: onTarget("Cannot unmount the volume", (_, target) =>
      mounts.unpublish(target),
    ),
  });
  await listen(driver, endpoint);

  const onStatus: handleUnaryCall<RegistrationStatus, object> = ({ request }, respond) => {
    respond(null, {});
    options.onRegistration(request);
  };
  const registrar = new Server();
  registrar.addService(registrationService, {
    GetInfo: answer({ type: "CSIPlugin", name, endpoint, supportedVersions: ["1.0.0"] }),
    NotifyRegistrationStatus: onStatus,
  });
  await listen(registrar, resolve(kubeletDir, "plugins_registry", `${name}-reg.sock`));
  return () => {
    registrar.forceShutdown();
    driver.forceShutdown();
  };
}

/** Returns a wrapper for handlers that validates the target and admits one call per target. */
function targetHandlers({ kubeletDir, logger }: DriverOptions) {
  const podsDir = resolve(kubeletDir, "pods");
  const busy = new Set<string>();
  return <Request extends UnpublishRequest>(
    operation: string,
    handle: (request: Request, target: string) => Promise<void>,
  ): handleUnaryCall<Request, object> => {
    const run = async (request: Request, target: string) => {
      // A mount elsewhere would stay in this container, and the pod would write to the node's disk.
      if (request.volumeId === "" || !target.startsWith(`${podsDir}/`)) {
        const reason = `expected a volume id, and a target path in "${podsDir}"`;
        throw new WeirError("InvalidArgument", `${operation}: ${reason}. Hint: set csi.kubeletDir`);
      }
      if (busy.has(target)) throw new WeirError("Busy", `${operation}: a call is in progress`);
      busy.add(target);
      try {
        await handle(request, target);
      } finally {
        busy.delete(target);
      }
    };
    return ({ request }, respond) => {
      const target = resolve(request.targetPath);
      run(request, target).then(
        () => respond(null, {}),
        (thrown: unknown) => {
          const { code, message } = kubernetesError(thrown, operation);
          logger.warn({ target, error: message }, "a call failed");
          // Report UNAVAILABLE while the target is mounted. kubelet takes most other statuses to
          // mean that nothing is mounted, and might never ask for the unmount.
          const specific = mountAt(target) === undefined ? statusOf[code] : undefined;
          respond({ code: specific ?? status.UNAVAILABLE, details: shortened(message) });
        },
      );
    };
  };
}

function answer(response: object): handleUnaryCall<unknown, object> {
  return (_, respond) => respond(null, response);
}

async function listen(server: Server, socket: string): Promise<void> {
  rmSync(socket, { force: true });
  const bind = promisify(server.bindAsync.bind(server));
  await bind(`unix://${socket}`, ServerCredentials.createInsecure());
}

/** Fits a message, which can quote a tenant's input, into a header. The result is valid Unicode. */
function shortened(message: string): string {
  return Buffer.from(message).toString("utf8", 0, 1000);
}
