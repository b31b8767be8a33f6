package ctl

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// checkConfirmable returns a usage error if the operation op has to ask for a confirmation, but
// cannot. confirmed is the value of --yes.
func checkConfirmable(op string, confirmed bool) error {
	if confirmed || cli.IsTerminal(os.Stdin) {
		return nil
	}
	return usagef("%s needs a confirmation, but stdin is not a terminal: add --yes", op)
}

// confirm asks a question about a deletion, and returns an error unless the user agrees.
func (a *app) confirm(ctx context.Context, question string) error {
	fmt.Fprintf(a.stderr, "%s [y/N] ", question)
	line, _ := bufio.NewReader(cli.Interruptible(ctx, os.Stdin)).ReadString('\n')
	if err := ctx.Err(); err != nil {
		fmt.Fprintln(a.stderr)
		return err
	}
	if answer := strings.ToLower(strings.TrimSpace(line)); answer != "y" && answer != "yes" {
		return usagef("not confirmed; nothing was deleted")
	}
	return nil
}
