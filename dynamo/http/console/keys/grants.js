// The user's own grants. They only select what the page offers; the node checks every request.

import { answer, askAllAgain } from "../lib/answers.js";
import { readJson } from "../lib/http.js";

let knownGrants;

/** How often the grants have changed. Data loaded before a change may no longer be permitted. */
export let grantChanges = 0;

async function load() {
  const me = await readJson("/admin/me");
  const loaded = JSON.stringify(me.grants ?? null);
  if (knownGrants && knownGrants !== loaded) {
    grantChanges++;
    askAllAgain();
  }
  knownGrants = loaded;
  return me;
}

/** Null if the user is not restricted, or if the grants are not known. */
const grants = () => answer("grants", { everyS: 10, load }).data?.grants;

/** `mayWrite` and `mayDelete` for a key. Without grants, the page's `mayWrite` decides both. */
export function rightsTo({ name, mayWrite }) {
  const covers = ({ bucket_type: type, bucket }) =>
    (!type || type === name.bucket_type) && (!bucket || bucket === name.bucket);
  const may = (permission) =>
    grants()?.some((grant) => grant.permission === permission && covers(grant)) ?? mayWrite;
  return { mayWrite: may("riak_kv.put"), mayDelete: may("riak_kv.delete") };
}

/** The buckets that the user's grants name. An empty `bucket` stands for all of its type. */
export function grantedBuckets() {
  const named = (grants() ?? []).filter(
    ({ permission, bucket_type }) => bucket_type && permission.startsWith("riak_"),
  );
  const groups = Map.groupBy(named, (grant) => JSON.stringify([grant.bucket_type, grant.bucket]));
  return [...groups.values()].map(([{ bucket_type, bucket }]) => ({ bucket_type, bucket }));
}
