openapi: 3.0.3
info:
  title: Cambium HTTP API
  version: "1"
  description: >-
    Reads and writes the keys of a Cambium cluster through any node. A node with TLS needs a bearer
    token or a client certificate. Unknown, repeated and malformed query parameters are errors.
    See docs/reference/http.md in the source repository.
security:
  - token: []
  - {}
paths:
  /v1/kv/{key}:
    parameters:
      - name: key
        in: path
        required: true
        description: The rest of the path, 1 to 1024 bytes after percent-decoding. It may contain slashes.
        schema: {type: string}
      - $ref: "#/components/parameters/namespace"
      - $ref: "#/components/parameters/consistency"
      - $ref: "#/components/parameters/strict"
      - $ref: "#/components/parameters/timeout"
      - name: If-Match
        in: header
        description: >-
          A list of ETags of which the key must have one, or * if any value will do. A write with
          this header is linearizable.
        schema: {type: string}
      - name: If-None-Match
        in: header
        description: >-
          A list of ETags of which the key must have none, or * if it must have no value. A write
          with this header is linearizable.
        schema: {type: string}
    get:
      operationId: get
      summary: Read a key
      parameters:
        - $ref: "#/components/parameters/wait"
        - $ref: "#/components/parameters/accept_collections"
      responses:
        "200":
          description: The value.
          headers:
            ETag: {$ref: "#/components/headers/ETag"}
            Cambium-Context: {$ref: "#/components/headers/Context"}
            Cambium-Fallbacks: {$ref: "#/components/headers/Fallbacks"}
            Cambium-Version: {$ref: "#/components/headers/Version"}
            Cambium-Type: {schema: {$ref: "#/components/schemas/Type"}}
            Cambium-Expires-Ms: {$ref: "#/components/headers/Expires"}
          content:
            application/octet-stream:
              schema: {type: string, format: binary}
            application/json:
              schema: {$ref: "#/components/schemas/Collection"}
        "300":
          description: >-
            The key has concurrent versions. To replace them, write with the context, or with the
            ETag in If-Match.
          headers:
            ETag: {$ref: "#/components/headers/ETag"}
            Cambium-Context: {$ref: "#/components/headers/Context"}
            Cambium-Fallbacks: {$ref: "#/components/headers/Fallbacks"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Contents"}
        "304": {description: The key has an ETag that If-None-Match lists.}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthenticated"}
        "403": {$ref: "#/components/responses/Denied"}
        "404": {$ref: "#/components/responses/NotFound"}
        "409": {$ref: "#/components/responses/Conflict"}
        "412": {$ref: "#/components/responses/Mismatch"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "503": {$ref: "#/components/responses/Unavailable"}
    head:
      operationId: head
      summary: Read a key, and return only the status and the headers of GET
      parameters:
        - $ref: "#/components/parameters/wait"
        - $ref: "#/components/parameters/accept_collections"
      responses:
        "200": {description: The key has one value.}
        "300": {description: The key has concurrent versions.}
        "304": {description: The key has an ETag that If-None-Match lists.}
        "400": {description: The request is malformed.}
        "401": {description: The request has no valid credentials.}
        "403": {description: The request is not allowed.}
        "404": {description: The key has no value.}
        "409": {description: The key's state prevents the read.}
        "412": {description: If-Match does not hold.}
        "429": {description: The node is overloaded.}
        "503": {description: The read is not possible now.}
    put:
      operationId: put
      summary: Write a value
      parameters:
        - $ref: "#/components/parameters/ttl"
        - $ref: "#/components/parameters/context"
        - $ref: "#/components/parameters/Idempotency-Key"
      requestBody:
        description: The value, 0 to 10 MiB. The content type is ignored and not stored.
        content:
          application/octet-stream:
            schema: {type: string, format: binary}
      responses:
        "204":
          description: The value was written.
          headers:
            ETag: {$ref: "#/components/headers/ETag"}
            Cambium-Context: {$ref: "#/components/headers/Context"}
            Cambium-Fallbacks: {$ref: "#/components/headers/Fallbacks"}
            Cambium-Version: {$ref: "#/components/headers/Version"}
            Cambium-Siblings: {$ref: "#/components/headers/Siblings"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthenticated"}
        "403": {$ref: "#/components/responses/Denied"}
        "408": {$ref: "#/components/responses/TooSlow"}
        "409": {$ref: "#/components/responses/Conflict"}
        "412": {$ref: "#/components/responses/Mismatch"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "424": {$ref: "#/components/responses/UnknownOutcome"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "503": {$ref: "#/components/responses/Unavailable"}
    delete:
      operationId: delete
      summary: Delete a key
      parameters:
        - $ref: "#/components/parameters/context"
        - $ref: "#/components/parameters/Idempotency-Key"
      responses:
        "204":
          description: The key was deleted, or had no value.
          headers:
            Cambium-Context: {$ref: "#/components/headers/Context"}
            Cambium-Fallbacks: {$ref: "#/components/headers/Fallbacks"}
            Cambium-Version: {$ref: "#/components/headers/Version"}
            Cambium-Siblings: {$ref: "#/components/headers/Siblings"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthenticated"}
        "403": {$ref: "#/components/responses/Denied"}
        "409": {$ref: "#/components/responses/Conflict"}
        "412": {$ref: "#/components/responses/Mismatch"}
        "424": {$ref: "#/components/responses/UnknownOutcome"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "503": {$ref: "#/components/responses/Unavailable"}
  /v1/kv:
    get:
      operationId: list
      summary: List keys
      description: >-
        Within one partition of an ordered namespace, the keys come in byte order. Any other listing
        reads the whole cluster, in the order of hashes. A listing is not a snapshot, and cannot be
        linearizable.
      parameters:
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/consistency"
        - $ref: "#/components/parameters/strict"
        - $ref: "#/components/parameters/timeout"
        - name: prefix
          in: query
          description: Return only the keys that start with these bytes.
          allowEmptyValue: true
          schema: {type: string}
        - name: start
          in: query
          description: The lowest key to return. The listing must be within one partition.
          schema: {type: string, minLength: 1}
        - name: end
          in: query
          description: Return only the keys below this one. The listing must be within one partition.
          schema: {type: string, minLength: 1}
        - name: reverse
          in: query
          description: List a partition in descending order.
          schema: {type: boolean, default: false}
        - name: details
          in: query
          description: Add the type, the size, the number of siblings and the expiry time of each key.
          schema: {type: boolean, default: false}
        - name: limit
          in: query
          description: The most keys on a page.
          schema: {type: integer, minimum: 1, maximum: 1000, default: 100}
        - name: cursor
          in: query
          description: The field next of the previous page.
          allowEmptyValue: true
          schema: {type: string}
      responses:
        "200":
          description: One page. It may be short or empty although more pages follow.
          content:
            application/json:
              schema: {$ref: "#/components/schemas/Listing"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthenticated"}
        "403": {$ref: "#/components/responses/Denied"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "503": {$ref: "#/components/responses/Unavailable"}
  /v1/batch/get:
    post:
      operationId: batchGet
      summary: Read several keys, not as a snapshot
      parameters:
        - $ref: "#/components/parameters/accept_collections"
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/consistency"
        - $ref: "#/components/parameters/strict"
        - $ref: "#/components/parameters/timeout"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: array
              maxItems: 4096
              items: {$ref: "#/components/schemas/Key"}
      responses:
        "200":
          description: One result for each key, in order. Some may be errors.
          headers:
            Cambium-Fallbacks: {$ref: "#/components/headers/Fallbacks"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/GetResults"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthenticated"}
        "403": {$ref: "#/components/responses/Denied"}
        "408": {$ref: "#/components/responses/TooSlow"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "503": {$ref: "#/components/responses/Unavailable"}
  /v1/batch/put:
    post:
      operationId: batchPut
      summary: Write several keys, not atomically
      parameters:
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/consistency"
        - $ref: "#/components/parameters/strict"
        - $ref: "#/components/parameters/timeout"
        - $ref: "#/components/parameters/ttl"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: array
              maxItems: 4096
              items: {$ref: "#/components/schemas/Put"}
      responses:
        "200":
          description: One result for each put, in order. Some may be errors, of either outcome.
          headers:
            Cambium-Fallbacks: {$ref: "#/components/headers/Fallbacks"}
          content:
            application/json:
              schema: {$ref: "#/components/schemas/PutResults"}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthenticated"}
        "403": {$ref: "#/components/responses/Denied"}
        "408": {$ref: "#/components/responses/TooSlow"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "503": {$ref: "#/components/responses/Unavailable"}
  /v1/txn:
    post:
      operationId: txn
      summary: Read or write several keys atomically
      description: Applies all writes if all conditions hold. Without writes, it reads all keys at one moment.
      parameters:
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/timeout"
        - $ref: "#/components/parameters/accept_collections"
        - $ref: "#/components/parameters/Idempotency-Key"
      requestBody: {$ref: "#/components/requestBodies/Txn"}
      responses:
        "200":
          description: All conditions held, and the writes were applied.
          content: {application/json: {schema: {$ref: "#/components/schemas/TxnResults"}}}
        "412":
          description: A condition does not hold, and nothing was written.
          content: {application/json: {schema: {$ref: "#/components/schemas/TxnResults"}}}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthenticated"}
        "403": {$ref: "#/components/responses/Denied"}
        "408": {$ref: "#/components/responses/TooSlow"}
        "409": {$ref: "#/components/responses/Conflict"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "424": {$ref: "#/components/responses/UnknownOutcome"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "503": {$ref: "#/components/responses/Unavailable"}
  /v1/txn/status:
    post:
      operationId: txnStatus
      summary: Find out whether a transaction was applied, and abort it if not
      description: Takes the transaction's body and its Idempotency-Key. ABORTED holds only for the same written keys. An error says nothing about the transaction.
      parameters:
        - $ref: "#/components/parameters/namespace"
        - $ref: "#/components/parameters/timeout"
        - $ref: "#/components/parameters/Idempotency-Key"
      requestBody: {$ref: "#/components/requestBodies/Txn"}
      responses:
        "200":
          description: The status. HISTORY_EXPIRED means that the keys no longer remember the ID.
          content:
            application/json:
              schema:
                type: object
                required: [status]
                properties:
                  status: {type: string, enum: [COMMITTED, ABORTED, HISTORY_EXPIRED]}
                  message: {type: string}
        "400": {$ref: "#/components/responses/Invalid"}
        "401": {$ref: "#/components/responses/Unauthenticated"}
        "403": {$ref: "#/components/responses/Denied"}
        "408": {$ref: "#/components/responses/TooSlow"}
        "409": {$ref: "#/components/responses/Conflict"}
        "413": {$ref: "#/components/responses/TooLarge"}
        "429": {$ref: "#/components/responses/Overloaded"}
        "503": {$ref: "#/components/responses/Unavailable"}
  /v1/openapi.json:
    get:
      operationId: getOpenAPI
      summary: Get this document
      security: []
      responses:
        "200":
          description: This document.
          content:
            application/json:
              schema: {type: object}
        "400": {$ref: "#/components/responses/Invalid"}
        "403": {$ref: "#/components/responses/Denied"}
components:
  securitySchemes:
    token: {type: http, scheme: bearer, description: A token from kvctl cert create-token.}
  parameters:
    namespace:
      name: namespace
      in: query
      description: The namespace of the keys. The default is the keys outside any namespace.
      schema: {type: string, minLength: 1}
    consistency:
      name: consistency
      in: query
      description: >-
        The default is quorum. A write with If-Match, If-None-Match, Idempotency-Key or op_id is
        always linearizable, and any other level is an error.
      schema: {type: string, enum: [one, quorum, all, linearizable]}
    strict:
      name: strict
      in: query
      description: >-
        Count only the key's replicas towards the quorum, and no fallbacks. Linearizable requests
        and listings are always strict.
      schema: {type: boolean, default: false}
    timeout:
      name: timeout
      in: query
      description: At most a minute. The default is 5 seconds, or 30 for a listing.
      schema: {$ref: "#/components/schemas/Duration"}
    wait:
      name: wait
      in: query
      description: >-
        Wait up to this long, at most ten minutes, until If-None-Match holds. The status is 304 if it
        still does not. A key without a value has the ETag "absent". The reads are strict.
      schema: {$ref: "#/components/schemas/Duration"}
    accept_collections:
      name: accept_collections
      in: query
      description: >-
        With json, return the members of a hash, set, sorted set or list as kvctl prints them. With
        true, return the encoding of the Go package distrib/collection. By default, reading a
        collection fails with INVALID_ARGUMENT.
      schema: {type: string, enum: [json, "true", "false"], default: "false"}
    ttl:
      name: ttl
      in: query
      description: The time after which the value expires. By default it never does.
      schema: {$ref: "#/components/schemas/Duration"}
    context:
      name: context
      in: query
      description: >-
        Replace only the versions that the response with this context covered. A linearizable write
        fails with 409 if the key has other versions.
      schema: {type: string, minLength: 1}
    Idempotency-Key:
      name: Idempotency-Key
      in: header
      description: >-
        A version 7 UUID that the client generates before its first attempt. It makes the write
        linearizable. Of all requests with this ID, at most one is applied. A different request with
        the ID of an applied one gets ID_REUSED. A time in the ID that is over 2 seconds ahead is an
        error. A request that arrives over 10 seconds after that time can get HISTORY_EXPIRED.
      schema: {type: string}
  requestBodies:
    Txn:
      required: true
      content:
        application/json:
          schema: {type: array, minItems: 1, maxItems: 256, items: {$ref: "#/components/schemas/TxnItem"}}
  headers:
    ETag:
      description: Identifies the write that stored the value, or a set of siblings.
      required: true
      schema: {type: string, pattern: '^".+"$'}
    Context:
      description: The value for the parameter context of the next write.
      schema: {type: string}
    Fallbacks:
      description: >-
        The fallbacks that counted towards the quorum, each with the replica that it replaced. The
        header is absent if only replicas counted. For a batch, it covers all items.
      schema: {type: string, example: "n4;for=n2, n5;for=n3"}
    Version:
      description: >-
        The key's version, which can serve as a fencing token. Only linearizable requests return it.
      schema: {$ref: "#/components/schemas/Version"}
    Expires:
      description: When the value expires, in milliseconds since the Unix epoch.
      schema: {type: integer, format: int64}
    Siblings:
      description: The number of versions, if the write was concurrent with others.
      schema: {type: integer, minimum: 2}
  responses:
    Invalid:
      description: The request is malformed.
      content: {application/json: {schema: {$ref: "#/components/schemas/Failed"}}}
    Unauthenticated:
      description: The request has no valid token or certificate.
      content: {application/json: {schema: {$ref: "#/components/schemas/Failed"}}}
    Denied:
      description: The caller's role, the Host header or the requesting site is not allowed.
      content: {application/json: {schema: {$ref: "#/components/schemas/Failed"}}}
    NotFound:
      description: The key has no value.
      headers:
        Cambium-Context: {$ref: "#/components/headers/Context"}
        Cambium-Fallbacks: {$ref: "#/components/headers/Fallbacks"}
      content: {application/json: {schema: {$ref: "#/components/schemas/Failed"}}}
    TooSlow:
      description: The body did not arrive in time.
      content: {application/json: {schema: {$ref: "#/components/schemas/Failed"}}}
    Conflict:
      description: The key's state or the cluster's version prevents the operation.
      content: {application/json: {schema: {$ref: "#/components/schemas/Failed"}}}
    Mismatch:
      description: If-Match or If-None-Match does not hold.
      content: {application/json: {schema: {$ref: "#/components/schemas/Failed"}}}
    TooLarge:
      description: The body exceeds 10 MiB for a value, or 32 MiB for a batch or a transaction.
      content: {application/json: {schema: {$ref: "#/components/schemas/Failed"}}}
    UnknownOutcome:
      description: >-
        The write may have been applied, or may still be. It is safe to repeat only if it has had an
        Idempotency-Key from its first attempt.
      content: {application/json: {schema: {$ref: "#/components/schemas/Unknown"}}}
    Overloaded:
      description: The node is overloaded.
      headers:
        Retry-After: {description: The seconds to wait., schema: {type: integer}}
      content: {application/json: {schema: {$ref: "#/components/schemas/Failed"}}}
    Unavailable:
      description: Too few replicas answered in time, or the node is not ready.
      content: {application/json: {schema: {$ref: "#/components/schemas/Failed"}}}
  schemas:
    Duration:
      type: string
      description: A whole number of seconds, or a duration such as 500ms, 30s or 1h30m.
    Version: {type: string, pattern: "^[0-9]+$", description: An unsigned 64-bit number.}
    Text:
      type: string
      description: >-
        UTF-8 text. Other bytes, and text that would be much longer than base64, are in the field
        with the suffix _base64 instead.
    Type: {type: string, enum: [string, hash, set, zset, list], description: JSON omits the type of a string.}
    Base64: {type: string, format: byte}
    Error:
      type: object
      additionalProperties: false
      required: [reason, outcome, message]
      properties:
        reason: {type: string, description: "A code for programs, such as UNAVAILABLE."}
        outcome:
          type: string
          enum: [FAILED, UNKNOWN]
          description: FAILED if this request was not applied, and UNKNOWN if it may be.
        message: {type: string, description: A description for people.}
        suggestion: {type: string, description: What to try next.}
        retry_after_ms: {type: integer}
    Failed:
      allOf:
        - $ref: "#/components/schemas/Error"
        - properties: {outcome: {type: string, enum: [FAILED]}}
    Unknown:
      allOf:
        - $ref: "#/components/schemas/Error"
        - properties: {outcome: {type: string, enum: [UNKNOWN]}}
    Key:
      type: object
      additionalProperties: false
      minProperties: 1
      maxProperties: 1
      properties:
        key: {$ref: "#/components/schemas/Text"}
        key_base64: {$ref: "#/components/schemas/Base64"}
    ListedKey:
      type: object
      additionalProperties: false
      minProperties: 1
      properties:
        key: {$ref: "#/components/schemas/Text"}
        key_base64: {$ref: "#/components/schemas/Base64"}
        type: {$ref: "#/components/schemas/Type"}
        size: {type: integer, description: The bytes of all siblings.}
        siblings: {type: integer}
        expires_ms: {type: integer, format: int64, description: The time at which the last value expires.}
    Listing:
      type: object
      additionalProperties: false
      required: [keys]
      properties:
        keys: {type: array, items: {$ref: "#/components/schemas/ListedKey"}}
        next: {type: string, description: The cursor of the next page. The last page has none.}
    Members:
      type: array
      items:
        type: object
        additionalProperties: false
        properties:
          name: {type: string}
          name64: {$ref: "#/components/schemas/Base64"}
          value: {type: string, description: Only in a hash.}
          value64: {$ref: "#/components/schemas/Base64"}
          score: {type: string, description: "Only in a sorted set. A decimal number, +Inf or -Inf."}
    Problem: {type: string, description: Replaces the members of a collection that cannot be decoded.}
    Collection:
      type: object
      additionalProperties: false
      required: [type]
      properties:
        key: {type: string}
        key64: {$ref: "#/components/schemas/Base64"}
        type: {$ref: "#/components/schemas/Type"}
        members: {$ref: "#/components/schemas/Members"}
        problem: {$ref: "#/components/schemas/Problem"}
        expires: {type: string, format: date-time}
    Sibling:
      type: object
      additionalProperties: false
      required: [written_ms]
      properties:
        value: {$ref: "#/components/schemas/Text"}
        value_base64: {$ref: "#/components/schemas/Base64"}
        type: {$ref: "#/components/schemas/Type"}
        members: {$ref: "#/components/schemas/Members"}
        problem: {$ref: "#/components/schemas/Problem"}
        deleted: {type: boolean, description: The version is a delete or has expired.}
        written_ms: {type: integer, format: int64, description: Milliseconds since the Unix epoch.}
        expires_ms: {type: integer, format: int64, description: Milliseconds since the Unix epoch.}
    Contents:
      type: object
      additionalProperties: false
      required: [context, siblings]
      properties:
        key: {$ref: "#/components/schemas/Text"}
        key_base64: {$ref: "#/components/schemas/Base64"}
        etag: {type: string}
        context: {type: string}
        version: {$ref: "#/components/schemas/Version"}
        siblings:
          type: array
          description: Empty if the key has no value.
          items: {$ref: "#/components/schemas/Sibling"}
    Put:
      type: object
      description: Needs one of key and key_base64, and one of value and value_base64.
      additionalProperties: false
      properties:
        key: {$ref: "#/components/schemas/Text"}
        key_base64: {$ref: "#/components/schemas/Base64"}
        value: {$ref: "#/components/schemas/Text"}
        value_base64: {$ref: "#/components/schemas/Base64"}
        ttl: {$ref: "#/components/schemas/Duration"}
        context: {type: string}
        op_id: {type: string, description: The same as the header Idempotency-Key.}
    Written:
      type: object
      additionalProperties: false
      required: [etag, sibling_count]
      properties:
        key: {$ref: "#/components/schemas/Text"}
        key_base64: {$ref: "#/components/schemas/Base64"}
        etag: {type: string}
        context: {type: string}
        version: {$ref: "#/components/schemas/Version"}
        sibling_count: {type: integer, description: More than 1 if the write was concurrent with others.}
    FailedItem:
      type: object
      additionalProperties: false
      required: [error]
      properties:
        key: {$ref: "#/components/schemas/Text"}
        key_base64: {$ref: "#/components/schemas/Base64"}
        error: {$ref: "#/components/schemas/Error"}
    GetResults:
      type: object
      additionalProperties: false
      required: [failures, results]
      properties:
        failures: {type: integer, description: The number of results that are errors.}
        results:
          type: array
          items:
            oneOf:
              - $ref: "#/components/schemas/Contents"
              - $ref: "#/components/schemas/FailedItem"
    PutResults:
      type: object
      additionalProperties: false
      required: [failures, results]
      properties:
        failures: {type: integer, description: The number of results that are errors.}
        results:
          type: array
          items:
            oneOf:
              - $ref: "#/components/schemas/Written"
              - $ref: "#/components/schemas/FailedItem"
    TxnItem:
      type: object
      description: A key with at most one condition, and at most one of a value and delete.
      additionalProperties: false
      properties:
        key: {$ref: "#/components/schemas/Text"}
        key_base64: {$ref: "#/components/schemas/Base64"}
        if_value: {$ref: "#/components/schemas/Text"}
        if_value_base64: {$ref: "#/components/schemas/Base64"}
        if_context: {type: string, description: The key is unchanged since the read that returned this context.}
        if_exists: {type: boolean, description: Whether the key must have a value or none.}
        value: {$ref: "#/components/schemas/Text"}
        value_base64: {$ref: "#/components/schemas/Base64"}
        ttl: {$ref: "#/components/schemas/Duration"}
        delete: {type: boolean}
    TxnResult:
      type: object
      description: It has the key's contents only if nothing was written. After a retry, the version may be 0.
      additionalProperties: false
      properties:
        key: {$ref: "#/components/schemas/Text"}
        key_base64: {$ref: "#/components/schemas/Base64"}
        mismatch: {type: boolean, description: The item's condition does not hold.}
        version: {$ref: "#/components/schemas/Version"}
        etag: {type: string}
        context: {type: string}
        siblings: {type: array, items: {$ref: "#/components/schemas/Sibling"}}
        error: {$ref: "#/components/schemas/Error"}
    TxnResults:
      type: object
      description: With the status 412, it also has the fields of an error.
      additionalProperties: false
      required: [failures, results]
      properties:
        failures: {type: integer, description: The number of results that have an error instead of the key's contents.}
        reason: {type: string, enum: [MISMATCH]}
        outcome: {type: string, enum: [FAILED]}
        message: {type: string}
        results: {type: array, items: {$ref: "#/components/schemas/TxnResult"}}
