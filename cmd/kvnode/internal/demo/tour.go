package demo

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"regexp"
)

const tourNodes = 3

// tourStep is one step of the tour: an explanation, the statements that demonstrate it, and their
// expected output.
type tourStep struct{ text, script, want string }

const tourIntro = `
Welcome to Cambium, a replicated key-value store. This short tour stores a few values, then splits
the network and crashes a node to show how the cluster copes. Everything below is happening live.
Lines that start with > are commands that you can also type in the demo's shell. Those without a
backslash are the commands of kvctl, which you would also use with a real cluster.
`

var tourSteps = []tourStep{
	{`Write and read. Each key is copied to three nodes, called its replicas. There is no leader,
    so any node can take any request. By default a write or a read succeeds once two of the three
    replicas have responded. Here we write through node n1 and read through n2 (--at 2).
    A write prints nothing if it succeeds.`,
		`where color; put color red; get color --at 2`,
		`token      70dda5dfb8053dc6
owners     n3 n2 n1
fallbacks  -
red
`},
	{`Overwrite. A put replaces the key's value, so blue replaces red.`,
		`put color blue; get color`,
		`blue
`},
	{`Pick one winner. Ada and Bob both want the last hotel room. Compare-and-swap (cas) writes only
    if a condition holds, here that the key does not exist yet. It is linearizable: a majority of
    the replicas agree on a single order of operations, so only one of the two can succeed.
    Finally, \wait lets the third replica catch up.`,
		`cas room Ada --absent; cas room Bob --absent; get room --at 2 --consistency linearizable; \wait`,
		`cas "room": condition failed: the current value is "Ada"
  try: kvctl get room --consistency linearizable
Ada
the nodes are in sync
`},
	{`Split the network. Now n1 is cut off from n2 and n3. One client on each side reads the color.
    The client on n1 can reach only one replica, so it asks for just one (--consistency one).`,
		`\partition 1|2,3; \wait down 1; get color --at 1 --consistency one; get color --at 2`,
		`network partitioned: n1 | n2, n3
n1 and the other side see each other as down
blue
blue
`},
	{`Write on both sides. The store stays available: each client replaces blue with a new color,
    and both writes succeed. Neither side knows about the other's write yet.`,
		`put color green --at 1 --consistency one; put color yellow --at 2`,
		``},
	{`Compare-and-swap is stricter, because it needs a majority. Ada's room cannot go to Eve on
    isolated n1, but it can go to Grace on the larger side. n1 still answers ordinary reads, with
    a value that is now out of date.`,
		`cas room Eve --old Ada --at 1; cas room Grace --old Ada --at 2; get room --at 1 --consistency one`,
		`compare and swap "room": …; outcome FAILED
  try: kvctl cluster status
Ada
`},
	{`Heal the network. The nodes exchange the writes they missed. Green and yellow conflict, since
    neither side had seen the other's write. Cambium does not silently drop one: it keeps both,
    as "siblings". Each has a "dot", which identifies its write.
    The room, by contrast, has just one guest.`,
		`\heal; \wait; get color; get room --at 1 --consistency linearizable`,
		`network healed: all nodes can reach each other
the nodes are in sync
value green	dot 1.…
value yellow	dot 2.…
the key has 2 siblings (concurrent values); the next kvctl put or del replaces them all
Grace
`},
	{`Resolve the conflict. Your application decides how to combine siblings. The next write
    replaces both.`,
		`put color purple; get color`,
		`purple
`},
	{`Crash a node. We kill n3 with kill -9. Reads and writes keep working, because two of the
    three replicas are enough.`,
		`\kill 3; put fruit apple; put color orange; get fruit`,
		`n3 is killed
apple
`},
	{`Save the missed writes. While n3 is down, the other nodes set aside the writes that were meant
    for it. These saved writes are called hints.`,
		`\wait hint 3; \hints`,
		`a node holds hints for n3
hints are waiting for n3
`},
	{`Restart the node. n3 comes back with the data on its disk, and receives the hints. When we
    ask n3 alone, it has the values that were written while it was down.`,
		`\start 3; \wait; \hints; get fruit --at 3 --consistency one; get color --at 3 --consistency one`,
		`n3 is running
the nodes are in sync
no node holds any hints
apple
orange
`},
	{`Back to normal. All three nodes are up, and every key has its latest value.`,
		`\status; scan`,
		`node  process  network  seen by peers as  hints waiting for it
n1    running  ok       up                -
n2    running  ok       up                -
n3    running  ok       up                -
note: this scan reads the whole cluster, in hash order; kvctl scan --help explains ordered partitions
color	orange
fruit	apple
room	Grace
`},
	{`List keys in order. That scan read the whole cluster. An ordered namespace stores all keys that
    start with ada/ on the same replicas, so listing them is cheap and the result is sorted.`,
		`namespace create shop --ordered; put ada/2 lamp --namespace shop; put ada/1 book --namespace shop; scan --prefix ada/ --namespace shop`,
		`shop	resolver none	promote on-demand	ordered
ada/1	book
ada/2	lamp
`},
	{`Transfer money. A transaction (txn) changes several keys together, or not at all. Ada sends 70
    of her 100 coins to Bob, on the condition that neither balance has changed. A second transfer
    that relies on her old balance writes nothing. The last transaction reads all three at one moment.`,
		`txn put ada 100 put bob 0 put eve 0
txn if-value ada 100 if-value bob 0 put ada 30 put bob 70
txn if-value ada 100 put ada 50 put eve 50
txn get ada get bob get eve --at 2`,
		`txn: condition on "ada" failed: the current value is "30"
ada	30
bob	70
eve	0
`},
}

// tour runs the guided tour. It fails at the first step whose output is not the expected one.
func (s *shell) tour(ctx context.Context) (code int, err error) {
	s.printf("%s", tourIntro)
	for i, step := range tourSteps {
		s.printf("\n%2d. %s\n\n", i+1, step.text)
		list, err := parse(step.script)
		if err != nil {
			return exitUsage, err
		}
		printed := s.record(func() {
			for i := range list {
				fmt.Fprintf(s.out.(*recorder).to, "> %s\n", list[i].text)
				s.execStatement(ctx, &list[i])
			}
		})
		switch {
		case ctx.Err() != nil:
			return exitUnavailable, context.Cause(ctx)
		case MaskTiming(printed) != MaskTiming(step.want):
			s.printf("\nThis step printed something unexpected. The expected output was:\n\n%s\n", step.want)
			return exitUnavailable, fmt.Errorf("step %d of the tour failed", i+1)
		}
	}
	s.printf("\n")
	return exitOK, nil
}

var (
	siblingVersion = regexp.MustCompile(`(\tdot \d+\.).*`)
	failureDetails = regexp.MustCompile(`(?m)^([a-z ]+ "[^"]*": ).*(; outcome [A-Z]+)(\n  try: .*)?`)
)

// MaskTiming removes the parts of a transcript that depend on timing. A sibling keeps its value and
// the node that wrote it, and a failed request keeps its operation, key and outcome.
func MaskTiming(transcript string) string {
	return failureDetails.ReplaceAllString(siblingVersion.ReplaceAllString(transcript, "$1…"), "$1…$2")
}

// recorder is a writer that keeps a copy of its output.
type recorder struct {
	to  io.Writer
	buf bytes.Buffer
}

func (r *recorder) Write(b []byte) (int, error) {
	r.buf.Write(b)
	return r.to.Write(b)
}

// record calls f and returns a copy of the output that the shell printed during the call.
func (s *shell) record(f func()) string {
	r := &recorder{to: s.out}
	s.out = r
	defer func() { s.out = r.to }()
	f()
	return r.buf.String()
}
