import assert from "node:assert/strict";
import {
  identityOf,
  isForeignUser,
  pathOf,
  uidOf,
  userOf,
  volumeNameOf,
} from "../../../src/kubernetes/operator/dataset/identity.ts";
import {
  accessOf,
  datasetPolicyOf,
  requireAllowed,
} from "../../../src/kubernetes/operator/dataset/policy.ts";
import type { Dataset, DatasetSpec } from "../../../src/kubernetes/operator/dataset/resource.ts";

const defaults = {
  cluster: "weir",
  clusterNamespace: "weir",
  uri: "s3://photos",
  readOnly: false,
  shared: false,
};
const datasetIn = (namespace: string, spec: Partial<DatasetSpec> = {}, name = "photos") =>
  ({ metadata: { namespace, name }, spec: { ...defaults, ...spec } }) as Dataset;

describe("The policy for Datasets", () => {
  const queue = "https://sqs.us-east-1.amazonaws.com/1/weir";
  const lists = {
    allowedUris: [
      "s3://photos",
      "file:///data/a/",
      "az://",
      "gs://lake/a",
      "https://web/a",
      "webhdfs://nn:1/a",
    ],
    allowedEndpoints: ["http://s3:9000/", "https://contoso.blob.core.windows.net", queue],
    allowedHdfsUsers: ["etl"],
  };
  const role = { roleArn: "arn:aws:iam::111122223333:role/photos", externalId: "team-1" };
  const local = { roleArn: "arn:aws:iam:::role/local", endpoint: "http://ceph:7480" };
  const viaVpc = { roleArn: `${role.roleArn}-2`, stsEndpoint: "https://sts.corp" };
  const namespaces = {
    partner: { ...lists, allowedRoles: [{ ...role, sqsQueueUrl: queue }, local, viaVpc] },
    rival: {
      ...lists,
      allowWorkerIdentity: true,
      allowedRoles: [{ ...role, externalId: "team-2" }],
    },
    team: { ...lists, allowedOwners: ["7:8"] },
    trusted: { ...lists, allowWorkerIdentity: true, allowShared: true, allowPin: true },
    archive: { ...lists, allowWorkerIdentity: true, allowAsOf: true, allowPrivateFiles: true },
    limited: { ...lists, allowedCache: "10Gi" },
    other: { allowedUris: ["s3://other"] },
    models: { allowedUris: ["hf://acme", "hf://lab/tiny", "hf://lab/large@v1"] },
    removed: null,
  };
  const values = { ...lists, allowedOwners: ["20000:20000"], namespaces };
  const policy = datasetPolicyOf({ "datasets.json": JSON.stringify(values) });
  const options = { accessKey: "a", secretKey: "b" };

  function allows(namespace: string, spec: Partial<DatasetSpec>): void {
    const dataset = datasetIn(namespace, spec);
    requireAllowed(policy, identityOf(dataset), accessOf(dataset.spec, spec.options ?? {}));
  }
  const refuses = (namespace: string, spec: Partial<DatasetSpec>, message: RegExp) =>
    assert.throws(
      () => allows(namespace, spec),
      { code: "NotPermitted", message },
      JSON.stringify(spec),
    );

  it("refuses namespaces that are not listed", () => {
    for (const name of ["team-2", "removed", "constructor"]) refuses(name, {}, /in the namespace/);
  });

  it("gives a namespace nothing from the lists of the others", () => {
    refuses("other", { options }, /datasets.namespaces.other.allowedUris/);
    refuses("weir", { uri: "s3://other" }, /datasets.allowedUris/);
    refuses("other", { uri: "s3://other", options: { endpoint: "http://s3:9000" } }, /Endpoints/);
  });

  it("allows only URIs at or below the listed ones", () => {
    const escapes = [
      "-2",
      "/..",
      "/.. ",
      "/..;/b",
      "/%2E./b",
      "/.\t./b",
      "/..%2fb",
      "/..\\b",
      "@b",
    ];
    for (const namespace of ["weir", "trusted"]) {
      for (const uri of ["s3://photos/2026", "az://any/thing"]) allows(namespace, { uri });
      for (const uri of ["s3://photos", "gs://lake/a", "https://web/a", "file:///data/a"]) {
        allows(namespace, { uri });
        for (const each of escapes) refuses(namespace, { uri: uri + each }, /allowedUris/);
      }
    }
  });

  it("allows the repositories of a publisher, all revisions of one, or one revision", () => {
    for (const name of ["acme/any@main", "lab/tiny@a%2Fb/onnx", "lab/tiny", "lab/large@v1/onnx"])
      allows("models", { uri: `hf://${name}` });
    const others = ["acme-2/a", "datasets/acme/a", "acme/../lab/a", "lab/tiny-2", "lab/large@v10"];
    for (const name of [...others, "lab/large"])
      refuses("models", { uri: `hf://${name}` }, /allowedUris/);
    refuses("models", { uri: "hf://acme/a", options: { endpoint: "http://own" } }, /Endpoints/);
    assert.equal(identityOf(datasetIn("models", { uri: "hf://acme/a" })).readOnly, true);
  });

  it("keeps a team from mounting a link that it created in its directory", () => {
    refuses("trusted", { uri: "file:///data/a/link" }, /allowedUris/);
    allows("weir", { uri: "file:///data/a/link" });
  });

  it("allows only a namespace's own and listed owners", () => {
    allows("team", { options, owner: { uid: 7, gid: 8 } });
    for (const uid of [7, 20000, uidOf("other")]) {
      refuses("team", { options, owner: { uid, gid: uid } }, /allowedOwners/);
    }
    refuses("weir", { owner: { uid: 20000, gid: 0 } }, /allowedOwners/);
  });

  it("lends the workers' identity only on request", () => {
    for (const [uri, own, ...borrowing] of [
      ["s3://photos", options, { accessKey: "" }, { anonymous: "false" }, { sasToken: "t" }],
      ["s3://photos", { anonymous: "true" }],
      ["gs://lake/a", { serviceAccountKey: "{}" }, options],
      ["az://any", { account: "contoso", sasToken: "t" }, { account: "contoso" }],
      ["webhdfs://nn:1/a", { user: "etl" }, { delegation: "" }, { anonymous: "true" }],
      ["https://web/a", { confined: "true", user: "any" }, { confined: "false" }],
    ] as const) {
      allows("team", { uri, options: own });
      for (const each of [{}, ...borrowing]) {
        refuses("team", { uri, options: each }, /allowWorkerIdentity/);
        allows("trusted", { uri, options: each });
      }
    }
  });

  it("allows only a namespace's own roles, each with its own external id", () => {
    for (const each of [role, local, viaVpc, { ...role, ...options }])
      allows("partner", { options: each, asOf: "2026-03-01T14:30:00Z" });
    refuses("partner", {}, /allowWorkerIdentity/);
    for (const namespace of ["weir", "team", "trusted"]) {
      for (const each of [role, { ...role, ...options }, { roleArn: "" }])
        refuses(namespace, { options: each }, /use this role: .*allowedRoles/);
    }
    refuses("rival", { options: role }, /with this externalId: .*rival.allowedRoles/);
    refuses("rival", { options: { roleArn: role.roleArn } }, /without the option externalId/);
    refuses("partner", { options: { ...local, externalId: "team-1" } }, /with this externalId/);
    refuses("partner", { options: { ...role, roleSessionName: "weir-rival" } }, /remove it/);
  });

  it("sends a role's requests only to the servers of its entry, not to the team's own", () => {
    allows("partner", { options: { ...role, sqsQueueUrl: queue } });
    allows("partner", { options: { ...local, endpoint: `${local.endpoint}/` } });
    for (const name of ["endpoint", "stsEndpoint", "sqsQueueUrl"]) {
      for (const each of [role, local, viaVpc]) {
        const options = { ...each, [name]: "http://s3:9000/" };
        refuses("partner", { options }, new RegExp(`with this ${name}: .*allowedRoles`));
      }
    }
    refuses("partner", { options: { ...local, sqsQueueUrl: queue } }, /with this sqsQueueUrl/);
    refuses("partner", { options: { ...role, endpoint: local.endpoint } }, /with this endpoint/);
    refuses("partner", { options: { roleArn: local.roleArn } }, /without the option endpoint/);
    refuses("partner", { options: { endpoint: local.endpoint, ...options } }, /allowedEndpoints/);
  });

  it("allows sharing and pinning only on request", () => {
    refuses("team", { options, shared: true }, /allowShared/);
    refuses("team", { options, pin: {} }, /allowPin/);
    for (const namespace of ["weir", "trusted"]) allows(namespace, { shared: true, pin: {} });
  });

  it("allows a share of the cache, and pins, only within the namespace's limit", () => {
    for (const cacheShare of [{ min: 1 }, { max: "1Gi" }])
      refuses("trusted", { options, cacheShare }, /allowedCache/);
    allows("limited", { options, cacheShare: { min: "1.5Gi", max: "10Gi" }, pin: {} });
    refuses("limited", { options, cacheShare: { min: "11Gi" } }, /allowedCache/);
    refuses("limited", { options, pin: { medium: "MEM" } }, /allowPin/);
    allows("weir", { cacheShare: { min: "1Ti" } });
  });

  it("allows old versions with the team's own credentials, and otherwise on request", () => {
    const asOf = "2026-03-01T14:30:00Z";
    allows("team", { options, asOf });
    refuses("trusted", { asOf }, /allowAsOf/);
    for (const namespace of ["weir", "archive"]) allows(namespace, { asOf });
    refuses("trusted", { options: { asOf } }, /"asOf" option/);
  });

  it("lets the workers' identity read other users' private files only on request", () => {
    const specs = [{ immutable: true }, { options: { attributes: "false" } }];
    for (const spec of specs) {
      refuses("trusted", spec, /allowPrivateFiles/);
      allows("team", { ...spec, options: { ...spec.options, ...options } });
      allows("partner", { ...spec, options: { ...spec.options, ...role } });
      for (const namespace of ["weir", "archive"]) allows(namespace, spec);
    }
    const uri = "file:///data/a";
    allows("team", { uri, readOnly: true });
    refuses("team", { uri, immutable: true }, /allowPrivateFiles/);
    allows("archive", { uri, immutable: true });
  });

  it("lets no option choose another server, queue, account or identity", () => {
    allows("weir", {
      options: { region: "eu-west-1", endpoint: "http://s3:9000", sqsQueueUrl: queue },
    });
    for (const each of [
      { endpoint: "http://s3:9000.example.com" },
      { endpoint: "http://s3:9000/other" },
      { endpoint: "https://example.com", account: "contoso", sasToken: "t" },
      { account: "other" },
      { sqsQueueUrl: `${queue}-2` },
      { sqsQueueUrl: "http://s3:9000/1/q" },
    ]) {
      refuses("weir", { options: each }, /allowedEndpoints/);
    }
    for (const each of [{ region: "a.com/" }, { profile: "admin" }, { uid: "0" }, { gid: "0" }]) {
      refuses("weir", { options: each }, /remove it/);
    }
    refuses("weir", { uri: "webhdfs://nn:1/a", options: { user: "hdfs" } }, /allowedHdfsUsers/);
  });
});

describe("The names of Datasets", () => {
  const long = "x".repeat(62);
  const namespaces = ["a", "a-b", "weir", long.slice(0, 28), `${long}1`, `${long}2`];
  const all = namespaces.flatMap((namespace) =>
    [...namespaces, "b-c", "b.c", "c"].map((name) => identityOf(datasetIn(namespace, {}, name))),
  );

  it("never collide", () => {
    const users = all.map((each) => userOf(each).name);
    for (const name of users) assert.match(name, /^\w[\w.-]{0,63}$/);
    for (const names of [users, all.map(pathOf), all.map(volumeNameOf)]) {
      assert.equal(new Set(names).size, all.length);
    }
  });

  it("tell the users and uids of namespaces apart", () => {
    for (const [a, b] of all.flatMap((one) => all.map((other) => [one, other] as const))) {
      assert.equal(isForeignUser(userOf(a), b.namespace), a.namespace !== b.namespace);
      assert.equal(a.owner.uid === b.owner.uid, a.namespace === b.namespace);
    }
  });

  it("keep the uid that objects have recorded", () => {
    assert.equal(uidOf("team"), 2_018_377_923);
  });
});
