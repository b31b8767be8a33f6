// Package httpapi serves the key-value API over HTTP.
package httpapi

// DocumentPath is the path of the OpenAPI document, which needs no credentials.
const DocumentPath = "/v1/openapi.json"
