// The interface of `dynamo.js`. The manual's JavaScript page explains it with examples.

/** A key. Results have a `Uint8Array` only for a key that is not valid UTF-8. */
export type Key = string | Uint8Array;
export type Term = string | number | bigint;
/** Combines the values of two or more siblings. It must not depend on their order. */
export type Merge<T> = (values: T[]) => T;
export type Quorum = number | "one" | "quorum" | "all" | "default";

export class DynamoError extends Error {
  constructor(
    code: string,
    message: string,
    details?: { status?: number; definite?: boolean; cause?: unknown },
  );
  /** A node's error code, or "conflict", "undecodable", "unreachable", "bulk" or "incomplete". */
  readonly code: string;
  /** The HTTP status, or 0 if the error does not come from a response. */
  readonly status: number;
  /** If false, the write may have taken effect, or may still do so. */
  readonly definite: boolean;
  /** What `deletePrefix` has done, if the code is "incomplete". */
  readonly progress?: PrefixDeletion;
}

/** At least one key of a bulk call has failed. It is `definite` only if no key was written. */
export class BulkError extends DynamoError {
  constructor(results: unknown[], isRead: boolean);
  /** The result or the `DynamoError` of each key, in the order of the call. */
  readonly results: unknown[];
  /** The errors, by their index in `results`. */
  readonly errors: Map<number, DynamoError>;
}

export interface ClientOptions {
  user?: string;
  password?: string;
  /** The time limit of each request, including failover. The default is 10. */
  timeoutS?: number;
  /** Also retry writes of unknown outcome outside consistent buckets. The default is false. */
  retryWrites?: boolean;
  /** How many watches per host keep their connection, over all tabs. The default is 3. */
  maxStreams?: number;
}

export class Client {
  /** Takes the URL of a node, or several as an array or separated by commas. */
  constructor(urls: string | readonly string[], options?: ClientOptions);
  bucket<T = any>(name: string, options?: BucketOptions<T>): Bucket<T>;
  /**
   * Changes up to 100 keys of consistent buckets atomically, and returns their values afterwards.
   * `change` gets the value of each key, and may be called several times.
   */
  update<const Keys extends readonly BucketKey<any>[]>(
    keys: Keys,
    change: (...values: ValuesOf<Keys>) => ResultsOf<Keys> | void | Promise<ResultsOf<Keys> | void>,
    options?: TransactionOptions,
  ): Promise<ValuesOf<Keys> | undefined>;
}

export type BucketKey<T> = readonly [bucket: Bucket<T>, key: Key];
type ValueOf<Pair> = Pair extends readonly [Bucket<infer T>, Key] ? T : never;
type ValuesOf<Keys extends readonly unknown[]> = {
  -readonly [I in keyof Keys]: ValueOf<Keys[I]> | undefined;
};
type ResultsOf<Keys extends readonly unknown[]> = {
  readonly [I in keyof Keys]: Result<ValueOf<Keys[I]>>;
};
type Result<T> = T | Write<T> | typeof DELETE | undefined;

export interface TransactionOptions {
  timeoutS?: number;
  /** The time after which no further attempt starts. The default is 30. */
  retryS?: number;
}

/** As a result of an update's function, deletes its key. */
export const DELETE: unique symbol;

export interface WriteAttributes extends Pick<WriteOptions, "indexes" | "ttlS"> {}

/** As a result of an update's function, a value with new index terms or a new TTL. */
export class Write<T> {
  constructor(value: T, attributes?: WriteAttributes);
  readonly value: T;
  readonly attributes: WriteAttributes;
}

export interface BucketOptions<T> {
  /** The bucket type. */
  type?: string;
  merge?: Merge<T>;
}

/** One sibling as the HTTP API returns it. */
export interface Entry {
  value?: string;
  value_base64?: string;
  content_type: string;
  content_encoding?: string;
  meta?: Record<string, string>;
  indexes?: [name: string, term: string][];
  links?: [string, string, string][];
  ttl_s: number;
  ttl_tag?: string;
  modified_at_ms: number;
}

interface FoundState<T> {
  /** The value of each sibling, oldest first and without concurrent deletes. */
  readonly values: T[];
  readonly entries: Entry[];
  /** The key has a value, but another client has deleted it concurrently. */
  readonly hasConcurrentDelete: boolean;
  /** A write with this context replaces exactly these values. */
  readonly context: string;
  /** The seconds until the last sibling expires, if all do. */
  readonly ttlS: number | undefined;
  /** False if only stand-ins responded, which may lack older values. */
  readonly reachedPrimary: boolean;
}

/**
 * The result of a read. `value` is the value with siblings merged. Reading it throws a "conflict"
 * error if there are siblings and no `merge`.
 */
export type Found<T> = FoundState<T> &
  ({ readonly exists: true; value: T } | { readonly exists: false; value: undefined });

/** An omitted option defaults to the bucket's property. */
export interface RequestOptions {
  /** Whether stand-ins count towards the quorum. */
  sloppyQuorum?: boolean;
  /** The number of distinct machines that must respond. */
  nodeConfirms?: Quorum;
  /** The time limit of each request, including failover. The default is that of the client. */
  timeoutS?: number;
}

export interface ReadOptions extends RequestOptions {
  /** The number of replicas that must respond. */
  r?: Quorum;
  /** The number of primaries that must respond. */
  pr?: Quorum;
  /** Report a key as missing as soon as a majority does. */
  basicQuorum?: boolean;
  /** Whether a replica that lacks the key counts towards `r`. */
  notfoundOk?: boolean;
}

export interface WriteQuorums extends RequestOptions {
  /** The number of replicas that must acknowledge the write. */
  w?: Quorum;
  /** The number of primaries that must acknowledge it. */
  pw?: Quorum;
  /** The number of replicas that must store it durably. */
  dw?: Quorum;
}

export interface StoreOptions extends WriteQuorums {
  /** The seconds until the value expires, or 0 for never. */
  ttlS?: number;
  /** The fraction by which to randomize the TTL. */
  ttlJitter?: number;
}

/** The options of a call that reads a key and then writes it. */
export interface ChangeOptions extends ReadOptions, StoreOptions {}

export interface FetchOptions extends ReadOptions {
  /** Accept what can be reached, instead of throwing if a key or member could be missing. */
  allowPartial?: boolean;
}

export interface GetOptions<T> extends FetchOptions {
  merge?: Merge<T>;
}

/** Secondary index terms, such as `{ user_bin: "ann" }`. */
export type Indexes =
  Readonly<Record<string, Term | readonly Term[]>> | ReadonlyMap<string, Term | readonly Term[]>;

export interface WriteOptions extends StoreOptions {
  indexes?: Indexes;
  /** Allows a plain object in a Redis database, where Redis clients cannot read it. */
  asObject?: boolean;
}

export interface PutManyOptions extends WriteOptions {
  /** What to keep of the replaced values: "all", or "ttl", "indexes", "metadata" and "links". */
  keep?: string | readonly string[];
}

export interface PutOptions extends PutManyOptions, Pick<ReadOptions, "r" | "pr"> {
  context?: string;
  /** Write only if the key has no value. */
  ifNoneMatch?: boolean;
  /** Check the condition with the usual quorums. Each side of a partition can then have a winner. */
  sloppyCondition?: boolean;
}

/** One write of `putMany`. */
export type Put<T> = readonly [
  key: Key,
  value: T,
  options?: Pick<PutOptions, "context" | "ttlS" | "indexes">,
];

export interface DeleteManyOptions extends WriteQuorums, Pick<ReadOptions, "r" | "pr"> {}

export interface DeleteOptions extends DeleteManyOptions {
  context?: string;
}

export interface UpdateOptions<T> extends ReadOptions, WriteOptions {
  /** Keeps the key writable in a network partition. Without it, an update needs a majority. */
  merge?: Merge<T>;
  /** Requires a majority even with `merge`, which then merges only what other writes have left. */
  conditional?: boolean;
  /** The time after which no further attempt starts. The default is 30. */
  retryS?: number;
}

export interface PrefixSize {
  keys: number;
  /** Names and values as a read returns them, including siblings. This is not disk usage. */
  sizeBytes: number;
  /** How many of the keys are large collections whose members `sizeBytes` omits. */
  unmeasured: number;
}

export interface MeasurePrefixOptions extends Pick<FetchOptions, "timeoutS" | "allowPartial"> {
  onProgress?: (size: PrefixSize) => void;
  /** Called once if `allowPartial` takes effect. */
  onPartial?: () => void;
}

export interface PrefixDeletion {
  deleted: number;
  /** The keys that still exist because they were written concurrently. */
  changed: number;
  failed: number;
}

export interface DeletePrefixOptions extends Pick<FetchOptions, "timeoutS"> {
  onProgress?: (progress: PrefixDeletion) => void;
  /** Gets each key that was not deleted. There is no error if it was written concurrently. */
  onRemaining?: (key: Key, error: DynamoError | undefined) => void;
}

export interface RangeOptions<T> extends GetOptions<T> {
  /** Only the keys of this group. A prefix or bounds within one group imply it. */
  group?: Key;
  prefix?: Key;
  /** The lowest key or term, inclusive, also with `reverse`. A number needs an `_int` index. */
  start?: Key | Term;
  /** The highest key or term, inclusive. */
  end?: Key | Term;
  /** The secondary index whose terms the bounds refer to. */
  index?: string;
  reverse?: boolean;
  limit?: number;
  /** Called once if `allowPartial` takes effect, or if only a group's stand-ins respond. */
  onPartial?: () => void;
}

export interface WatchStatus {
  /** The watch has yielded the state of every key that it can read. */
  isSynced: boolean;
  isReconnecting: boolean;
  /** The nodes that the watch's node cannot reach. Their writes appear after healing. */
  unreachable: string[];
  /** Why the watch is reconnecting or cannot list its range. */
  error?: string;
  /** The keys that cannot be read at present, with the reasons. */
  keyErrors: Record<string, string>;
}

export interface WatchOptions<T> {
  /** Only the keys of this group. A prefix or bounds within one group imply it. */
  group?: Key;
  prefix?: Key;
  /** The lowest key, inclusive. `prefix`, `start` and `end` can be combined. */
  start?: Key;
  /** The highest key, inclusive. */
  end?: Key;
  /** Up to 256 keys, instead of a prefix or range. */
  keys?: readonly Key[];
  /** Aborting ends the loop without an error. */
  signal?: AbortSignal;
  onStatus?: (status: WatchStatus) => void;
  /** Yield a key as missing even if only stand-ins say so. */
  allowPartial?: boolean;
  merge?: Merge<T>;
}

export interface Bucket<T> {
  get(key: Key, options?: GetOptions<T>): Promise<Found<T>>;
  /** Replaces the values that `context` covers. Without one, the bucket's policy applies. */
  put(key: Key, value: T, options?: PutOptions): Promise<void>;
  /**
   * Reads the value, calls `change`, and writes and returns the result unless it is undefined.
   * `change` may return `DELETE` or a `Write`, and may be called several times.
   */
  update(
    key: Key,
    change: (value: T | undefined) => Result<T> | Promise<Result<T>>,
    options?: UpdateOptions<T>,
  ): Promise<T | undefined>;
  /**
   * Deletes the values that `context` covers or, without a context, all current values. Returns
   * false if no value was found.
   */
  delete(key: Key, options?: DeleteOptions): Promise<boolean>;
  /** Makes the value expire `ttlS` seconds from now. Returns false if the key has no value. */
  touch(key: Key, options?: ChangeOptions): Promise<boolean>;

  /** Reads any number of keys, and returns the results in order. Throws a `BulkError`. */
  getMany(keys: Iterable<Key> & object, options?: GetOptions<T>): Promise<Found<T>[]>;
  /** Each write succeeds or fails by itself. Throws a `BulkError`. */
  putMany(
    writes: Iterable<Put<T>> | Readonly<Record<string, T>>,
    options?: PutManyOptions,
  ): Promise<void>;
  /** Returns what `delete` would for each key. Throws a `BulkError`. */
  deleteMany(
    keys: Iterable<Key | readonly [key: Key, options: { context?: string }]> & object,
    options?: DeleteManyOptions,
  ): Promise<boolean[]>;
  /** Counts the keys that start with `prefix`, and adds up their size. This reads their values. */
  measurePrefix(prefix: Key, options?: MeasurePrefixOptions): Promise<PrefixSize>;
  /** Deletes the keys that start with `prefix`. If some fail, the error's code is `incomplete`. */
  deletePrefix(prefix: Key, options?: DeletePrefixOptions): Promise<PrefixDeletion>;

  /** Yields existing keys in order. Pass `Key` as `K` if some keys are not UTF-8. */
  range<K extends Key = string>(
    options?: RangeOptions<T>,
  ): AsyncGenerator<[K, Found<T> & { exists: true }], void>;
  /** Yields each key's current state, and then each new one. */
  watch<K extends Key = string>(options: WatchOptions<T>): AsyncGenerator<[K, Found<T>], void>;

  /** The bucket type needs the datatype `counter`. An untyped bucket needs `allow_mult`. */
  counter(key: Key): CounterKey;
  /** The bucket type needs the datatype `set` or `gset`. */
  set(key: Key): SetKey;
  /** The bucket type needs the datatype `map`. */
  map(key: Key): MapKey;
  /** The bucket type needs the datatype `hll`. */
  hll(key: Key): HllKey;
}

/** The result of reading a data type. */
export interface Fetched<V> {
  readonly exists: boolean;
  /** It is 0 or empty if the key does not exist. */
  readonly value: V;
  /** The context of a set or map, for a removal that is based on this read. */
  readonly context: string | undefined;
  readonly ttlS: number | undefined;
  /** False if only stand-ins responded, so the value may be incomplete. */
  readonly reachedPrimary: boolean;
  /** The total number of members or fields, if `value` has only some of them. */
  readonly count: number | undefined;
  /** The token for the next page, unless this is the last one. */
  readonly continuation: string | undefined;
}

export interface PageOptions extends FetchOptions {
  continuation?: string;
  /** The default is 1000. */
  maxResults?: number;
}

export interface RemoveOptions extends ChangeOptions {
  /** Removals undo only what this context covers. Without one, the client reads the key first. */
  context?: string;
}

/** A total is a `bigint` only beyond 2^53. Pass `number | bigint` as `N` if it can get that large. */
export interface CounterKey {
  get<N extends number | bigint = number>(options?: FetchOptions): Promise<Fetched<N>>;
  /** Adds `by` (1), which may be negative, and returns the new total. */
  increment<N extends number | bigint = number>(
    by?: number | bigint,
    options?: ChangeOptions,
  ): Promise<N>;
}

/** One member, or an array or `Set` of them. */
export type OneOrMore = string | Iterable<string>;

interface CollectionKey<V> {
  /** Reads up to 10,000 members or fields. Use `page` for more. */
  get(options?: FetchOptions): Promise<Fetched<V>>;
  page(options?: PageOptions): Promise<Fetched<V>>;
  count(options?: FetchOptions): Promise<number>;
}

export interface SetKey extends CollectionKey<string[]> {
  contains(member: string, options?: FetchOptions): Promise<boolean>;
  add(members: OneOrMore, options?: ChangeOptions): Promise<void>;
  /** A member that is added again concurrently remains. A missing member is ignored. */
  remove(members: OneOrMore, options?: RemoveOptions): Promise<void>;
}

export interface HllKey {
  /** Estimates the number of distinct members. */
  get(options?: FetchOptions): Promise<Fetched<number>>;
  add(members: OneOrMore, options?: ChangeOptions): Promise<void>;
}

/** A change to a counter field of a map. */
export class Increment {
  constructor(by?: number | bigint);
  readonly by: number | bigint;
}

/** A change to a set field of a map. */
export class Members {
  constructor(changes: { add?: OneOrMore; remove?: OneOrMore });
  readonly add: string[];
  readonly remove: string[];
}

/** A string sets a register, a boolean sets a flag, an object changes a nested map, and null removes. */
export interface MapChanges {
  readonly [field: string]: string | boolean | Increment | Members | MapChanges | null | undefined;
}

/** If one name has several types, each keeps its suffix, as in `name_counter`, also in `update`. */
export type MapValue = Record<string, any>;

export interface MapKey extends CollectionKey<MapValue> {
  /** Like `get`, but reads only the named fields. */
  fields(names: OneOrMore, options?: FetchOptions): Promise<Fetched<MapValue>>;
  /** Changes the given fields atomically, and keeps the others. */
  update(changes: MapChanges, options?: RemoveOptions): Promise<void>;
}
