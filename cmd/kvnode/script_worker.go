package main

import (
	"os"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib/node"
)

const scriptWorkerName = "script-worker"

func scriptWorkerCommand() *cobra.Command {
	return &cobra.Command{
		Use: scriptWorkerName, Short: "run the Lua scripts of a node, which starts this command itself", Hidden: true, Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return node.ServeScripts() },
	}
}

// ownExecutable returns a path that runs this program. On Linux it still does after an upgrade has
// replaced the file.
func ownExecutable() string {
	const self = "/proc/self/exe"
	if _, err := os.Stat(self); err == nil {
		return self
	}
	if path, err := os.Executable(); err == nil {
		return path
	}
	return os.Args[0]
}
