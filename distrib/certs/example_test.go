package certs_test

import (
	"fmt"
	"log"
	"os"

	"github.com/cambiumdb/cambium/distrib/certs"
)

// This example creates a CA and a client certificate, and loads them. Pass security.Client() to
// package client as Options.Credentials to connect to a cluster that uses the same CA.
func Example() {
	dir, err := os.MkdirTemp("", "certs")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	opts := certs.Options{CADir: dir}
	ca, err := certs.CreateCA(opts)
	if err != nil {
		log.Fatal(err)
	}
	app, err := certs.CreateClient(opts, "app", certs.Access{Role: certs.ReadOnly})
	if err != nil {
		log.Fatal(err)
	}

	security, err := certs.Load(certs.Files{CA: ca.Cert, Cert: app.Cert, Key: app.Key})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(security.Identity())
	// Output: client app (read-only)
}
