/**
 * The messages and services that the driver uses. Names and field numbers follow the Container
 * Storage Interface 1.x (csi.proto) and kubelet's plugin registration API (pluginregistration/v1).
 * Protocol Buffers skip the fields that are omitted here.
 */
import type { ServiceDefinition } from "@grpc/grpc-js";
import { fromJSON } from "@grpc/proto-loader";

export interface UnpublishRequest {
  readonly volumeId: string;
  readonly targetPath: string;
}

export interface PublishRequest extends UnpublishRequest {
  readonly volumeCapability: {
    /** Null for a block volume. */
    readonly mount: { readonly mountFlags: readonly string[] } | null;
    readonly accessMode: { readonly mode: number } | null;
  } | null;
  readonly readonly: boolean;
  readonly secrets: Readonly<Record<string, string>>;
  readonly volumeContext: Readonly<Record<string, string>>;
}

export interface RegistrationStatus {
  readonly pluginRegistered: boolean;
  readonly error: string;
}

/** SINGLE_NODE_READER_ONLY and MULTI_NODE_READER_ONLY. */
export const readerOnlyModes: readonly number[] = [2, 3];

const field = (id: number, type = "string") => ({ id, type });
const list = (id: number) => ({ ...field(id), rule: "repeated" });
const map = (id: number) => ({ ...field(id), keyType: "string" });
const rpc = (requestType: string, responseType: string) => ({ requestType, responseType });

const csi = {
  Identity: {
    methods: {
      GetPluginInfo: rpc("Empty", "GetPluginInfoResponse"),
      GetPluginCapabilities: rpc("Empty", "Empty"),
      Probe: rpc("Empty", "Empty"),
    },
  },
  Node: {
    methods: {
      NodeGetInfo: rpc("Empty", "NodeGetInfoResponse"),
      NodeGetCapabilities: rpc("Empty", "Empty"),
      NodePublishVolume: rpc("NodePublishVolumeRequest", "Empty"),
      NodeUnpublishVolume: rpc("NodeUnpublishVolumeRequest", "Empty"),
    },
  },
  GetPluginInfoResponse: { fields: { name: field(1), vendorVersion: field(2) } },
  NodeGetInfoResponse: { fields: { nodeId: field(1) } },
  NodePublishVolumeRequest: {
    fields: {
      volumeId: field(1),
      targetPath: field(4),
      volumeCapability: field(5, "VolumeCapability"),
      readonly: field(6, "bool"),
      secrets: map(7),
      volumeContext: map(8),
    },
  },
  NodeUnpublishVolumeRequest: { fields: { volumeId: field(1), targetPath: field(2) } },
  VolumeCapability: {
    fields: { mount: field(2, "MountVolume"), accessMode: field(3, "AccessMode") },
  },
  MountVolume: { fields: { mountFlags: list(2) } },
  AccessMode: { fields: { mode: field(1, "int32") } },
};

const registration = {
  Registration: {
    methods: {
      GetInfo: rpc("Empty", "PluginInfo"),
      NotifyRegistrationStatus: rpc("RegistrationStatus", "Empty"),
    },
  },
  PluginInfo: {
    fields: { type: field(1), name: field(2), endpoint: field(3), supportedVersions: list(4) },
  },
  RegistrationStatus: { fields: { pluginRegistered: field(1, "bool"), error: field(2) } },
};

const packages: Record<string, object> = {
  Empty: { fields: {} },
  csi: { nested: { v1: { nested: csi } } },
  pluginregistration: { nested: registration },
};
const definitions = fromJSON({ nested: packages }, { defaults: true });

export const identityService = definitions["csi.v1.Identity"] as ServiceDefinition;
export const nodeService = definitions["csi.v1.Node"] as ServiceDefinition;
export const registrationService = definitions[
  "pluginregistration.Registration"
] as ServiceDefinition;
