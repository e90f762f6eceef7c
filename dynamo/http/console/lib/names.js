// Key names in paths, links and input fields. A name is `{ bucket_type, bucket, key }`.
//
// Names are bytes. In JSON, bytes that are not valid UTF-8 appear as surrogates from U+DC80 up.

const STRAY = 0xdc00;
const ENCODED_CHARACTER = /%[cd].%[89ab].|%e.(%[89ab].){2}|%f.(%[89ab].){3}|%[\da-f]{2}/gi;

const byteOf = (hex) => parseInt(hex, 16);

export function encode(text) {
  const one = (character) =>
    character.isWellFormed()
      ? encodeURIComponent(character)
      : `%${character.charCodeAt(0).toString(16).slice(2).toUpperCase()}`;
  return [...text].map(one).join("");
}

export function decode(part) {
  return part.replace(ENCODED_CHARACTER, (encoded) => {
    try {
      return decodeURIComponent(encoded);
    } catch {
      return encoded.replace(/%(..)/g, (_, hex) => String.fromCharCode(STRAY + byteOf(hex)));
    }
  });
}

/** Encode text as a header value for `fetch`, with one character per byte. */
export const asHeader = (text) =>
  encode(text).replace(/%(..)/g, (_, hex) => String.fromCharCode(byteOf(hex)));

export const bytesOf = (base64) => Uint8Array.from(atob(base64), (one) => one.charCodeAt(0));

/** The name whose bytes have this Base64 encoding. */
export const fromBase64 = (base64) =>
  decode([...bytesOf(base64)].map((byte) => `%${byte.toString(16).padStart(2, "0")}`).join(""));

const isTyped = (name) => name.bucket_type !== "default";
const parts = (name) => [name.bucket_type, name.bucket, name.key].slice(isTyped(name) ? 0 : 1);

export const label = (name) => parts(name).join("/");
export const bucketLabel = (name) =>
  `${name.bucket_type === "redis" ? "database" : "bucket"} ${name.bucket}`;
export const shortPath = (name) => parts(name).map(encode).join("/");
export const bucketsPath = (type) =>
  (type === "default" ? "" : `/types/${encode(type)}`) + "/buckets";
export const bucketPath = (name) => `${bucketsPath(name.bucket_type)}/${encode(name.bucket)}`;
export const keysPath = (name) => `${bucketPath(name)}/keys`;
export const copiesPath = (name) => `/admin/copies/${shortPath(name)}`;
export const objectPath = (name) => `${keysPath(name)}/${encode(name.key)}`;

/** Parse the segments of a `shortPath`. Returns null if they do not identify a key. */
export function fromParts(encoded) {
  if (![2, 3].includes(encoded.length) || encoded.includes("")) return null;
  const [key, bucket, bucket_type = "default"] = encoded.map(decode).reverse();
  return { bucket_type, bucket, key };
}

/**
 * Parse user input, which is a `label` or an encoded object path. Keys may contain slashes, so the
 * first of three segments is a bucket type only if it is listed in `types`. Input without a slash
 * is a key in the bucket `within`.
 */
export function fromField(text, types, within) {
  if (within && /^[^/]+$/.test(text)) return { ...within, key: text };
  const path = /^(?:\/types\/([^/]+))?\/buckets\/([^/]+)\/keys\/([^/]+)$/.exec(
    text.replaceAll("+", " "),
  );
  if (path) return fromParts(path.slice(1).filter(Boolean));
  const typed = /^([^/]+)\/([^/]+)\/(.+)$/.exec(text);
  if (types.includes(typed?.[1])) return { bucket_type: typed[1], bucket: typed[2], key: typed[3] };
  const [, bucket, key] = /^([^/]+)\/(.+)$/.exec(text) ?? [];
  return key ? { bucket_type: "default", bucket, key } : null;
}

export function forField(name) {
  const needsPath = parts(name).some((part) => /[/\p{Cc}\p{Cs}]|\*$/u.test(part));
  return needsPath ? objectPath(name) : label(name);
}
