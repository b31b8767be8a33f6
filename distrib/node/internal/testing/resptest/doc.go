// Package resptest tests the Redis protocol on a real node, and compares it with Valkey. It has
// only tests. Those with several nodes and with other clients are in package chaos.
package resptest
