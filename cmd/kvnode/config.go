package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/spf13/cobra"

	"github.com/cambiumdb/cambium/distrib/node"
)

func configCommand() *cobra.Command {
	group := &cobra.Command{Use: "config", Short: "make, check and show the settings of a node"}
	group.AddCommand(configInitCommand(), configValidateCommand(), configShowCommand())
	return group
}

func configInitCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "init [FILE]",
		Short: "write a file of settings with all defaults, to standard output where FILE is not named",
		Args:  cobra.MaximumNArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return node.WriteConfigTemplate(os.Stdout)
			}
			f, err := os.OpenFile(args[0], os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
			if errors.Is(err, fs.ErrExist) {
				return usageError{fmt.Errorf("%w: no file is replaced", err)}
			}
			if err != nil {
				return err
			}
			return errors.Join(node.WriteConfigTemplate(f), f.Close())
		},
	}
}

func configValidateCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "validate --config FILE",
		Short: "check settings, and the certificates that they name",
		Long:  "Checks the settings as start would take them: from the file, the environment and flags.",
		Args:  cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, err := node.LoadConfig(c.Flags(), os.Environ())
			if err != nil {
				return err
			}
			if err := cfg.Validate(); err != nil {
				return err
			}
			fmt.Println("ok")
			return nil
		},
	}
	node.AddFlags(c.Flags())
	return c
}

func configShowCommand() *cobra.Command {
	origins := false
	c := &cobra.Command{
		Use:   "show [--origin]",
		Short: "print the settings as a file that says the same",
		Args:  cobra.NoArgs,
		RunE: func(c *cobra.Command, _ []string) error {
			cfg, err := node.LoadConfig(c.Flags(), os.Environ())
			if err != nil {
				return err
			}
			return cfg.WriteYAML(os.Stdout, origins)
		},
	}
	node.AddFlags(c.Flags())
	c.Flags().BoolVar(&origins, "origin", false, "say behind each where it comes from")
	return c
}
