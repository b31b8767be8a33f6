package demo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// verb describes a shell command.
type verb struct {
	name string
	args []string // placeholder names; those in brackets are optional and come last
	help string
	run  func(s *shell, ctx context.Context, st *statement) error
}

// kvctlVerb stands for all commands of kvctl.
var kvctlVerb = &verb{name: "kvctl", run: (*shell).runKvctl}

// verbs lists the shell's own commands in the order of \help. It is set in init to avoid an
// initialization cycle through help.
var verbs []*verb

func init() {
	verbs = []*verb{
		{name: `\kill`, args: []string{"N"}, run: (*shell).kill,
			help: "crash node N with kill -9"},
		{name: `\stop`, args: []string{"N"}, run: (*shell).stop,
			help: "shut node N down gracefully"},
		{name: `\start`, args: []string{"N"}, run: (*shell).start,
			help: "restart node N with the data on its disk"},
		{name: `\pause`, args: []string{"N"}, run: (*shell).pause,
			help: "freeze node N, so that it stays alive but does not respond"},
		{name: `\resume`, args: []string{"N"}, run: (*shell).resume,
			help: "unfreeze node N"},
		{name: `\partition`, args: []string{"SIDES"}, run: (*shell).partition,
			help: `split the network: \partition 1|2,3; or drop messages in one direction: \partition 1>2,3`},
		{name: `\heal`, run: (*shell).heal,
			help: "remove all partitions and delays"},
		{name: `\slow`, args: []string{"N", "DELAY"}, run: (*shell).slow,
			help: `make node N delay requests from other nodes: \slow 3 200ms; 0s removes the delay`},
		{name: `\wait`, args: []string{"[WHAT]", "[NODE]"}, run: (*shell).wait,
			help: "wait until the nodes are in sync. \\wait down N and \\wait up N wait until the other nodes\n" +
				"      see node N as down or up. \\wait hint N waits until a node holds a hint for node N."},
		{name: `\status`, run: (*shell).status,
			help: "show each node's process, its network and how its peers see it"},
		{name: `\hints`, run: (*shell).hints,
			help: "show the nodes for which hints are waiting (writes saved for a node that could not be reached)"},
		{name: `\connect`, run: (*shell).connect,
			help: "show how to connect to the cluster from kvctl or Go"},
		{name: `\help`, run: (*shell).help,
			help: "show this help"},
		{name: `\quit`, run: func(*shell, context.Context, *statement) error { return errQuit },
			help: "stop the cluster and exit"},
	}
}

// check validates the arguments. A placeholder's name, such as N or DELAY, determines its type.
func (v *verb) check(args []string) (err error) {
	switch {
	case len(args) > len(v.args):
		return fmt.Errorf("unexpected argument %q", args[len(v.args)])
	case len(args) < len(v.args) && !strings.HasPrefix(v.args[len(args)], "["):
		return fmt.Errorf("missing argument %s", v.args[len(args)])
	}
	for i, arg := range args {
		switch v.args[i] {
		case "N", "[NODE]":
			_, err = parseNode(arg)
		case "SIDES":
			_, _, err = parseSides(arg)
		case "DELAY":
			err = checkDelay(arg)
		case "[WHAT]":
			err = checkWait(args)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func checkDelay(arg string) error {
	if d, err := time.ParseDuration(arg); err != nil || d < 0 || d > time.Minute {
		return fmt.Errorf("invalid delay %q: want a duration from 0s to 1m, such as 200ms", arg)
	}
	return nil
}

func checkWait(args []string) error {
	switch {
	case len(args) == 1 && args[0] == "converged":
		return nil
	case !slices.Contains([]string{"down", "up", "hint"}, args[0]):
		return fmt.Errorf("unknown condition %q: want converged, down, up or hint", args[0])
	case len(args) == 1:
		return errors.New("missing node number")
	}
	return nil
}

func (v *verb) usage() string { return strings.Join(append([]string{v.name}, v.args...), " ") }

const kvctlHelp = `Separate statements with ; or newlines. Quote words as in a Unix shell. # starts a comment.

The shell runs kvctl's commands for a cluster. A write prints nothing if it succeeds.

  put KEY VALUE               write a key
  get KEY                     read a key; concurrent writes show up as several values (siblings)
  del KEY                     delete a key
  cas KEY NEW --old OLD       compare-and-swap: write NEW only if the value is OLD
  txn put A 1 put B 2         write several keys atomically; help txn lists the conditions
  scan                        list the keys and values
  where KEY                   show which nodes store a key
  watch KEY                   print a key whenever it changes, until Ctrl-C
  cluster status              show the state of the cluster

Add --at N to send a command to node N, and --consistency one, quorum, all or linearizable to
choose how many replicas must respond. help put describes put, and kvctl --help lists all commands.
The commands on local files, such as db, need the program bin/kvctl.

watch and top occupy the shell until Ctrl-C, so write from a second terminal. \connect shows how.

These commands control the nodes and the network:

`

func (s *shell) help(context.Context, *statement) error {
	s.printf("%s", kvctlHelp)
	for _, v := range verbs {
		s.printf("  %s\n      %s\n", v.usage(), v.help)
	}
	return nil
}
