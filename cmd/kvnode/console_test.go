package main

import (
	"bufio"
	"context"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/collection"
	"github.com/cambiumdb/cambium/distrib/node"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// serveDemo runs kvnode demo --serve in dir. It returns the console's URL and a connection to n2.
func serveDemo(t *testing.T, dir string) (url string, n2 *grpc.ClientConn) {
	cmd := exec.Command("kvnode", "demo", "--serve", "--dir", dir)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		require.NoError(t, cmd.Process.Signal(os.Interrupt))
		require.NoError(t, cmd.Wait())
	})
	var text string
	for lines := bufio.NewScanner(out); !strings.Contains(text, "Ctrl-C") && lines.Scan(); {
		text += lines.Text() + "\n"
	}
	m := regexp.MustCompile(`(?s)n2  grpc (\S+).*In a browser:\s+(\S+)`).FindStringSubmatch(text)
	require.NotNil(t, m, text)
	n2, err = grpc.NewClient(m[1], grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	t.Cleanup(func() { _ = n2.Close() })
	return m[2], n2
}

// TestConsole uses the demo in a browser. Its steps share the cluster and the page.
func TestConsole(t *testing.T) {
	testenv.Tool(t, "chromium")
	t.Parallel()
	url, n2 := serveDemo(t, t.TempDir())
	b := newBrowser(t, func(m chromedp.ConsoleMessage) bool { // editValues provokes a conflict
		return m.Source == "network" && strings.Contains(m.Text, "status of 409")
	})
	b.do(chromedp.Navigate(url))
	b.see("h1", "The cluster is healthy")
	visitPages(b, "empty", map[string]string{"health": "3 of 3", "ring": "3 replicas per key", "keys": "Try it", "hot": "No key", "node": "Memtables"})
	browseKeys(b, api.NewKVClient(n2))
	editValues(b, api.NewKVClient(n2))
	resolveConflict(b, api.NewKVClient(n2))
	showHostileData(b, api.NewKVClient(n2))
	showCollection(b, api.NewKVClient(n2))
	watchLoad(b)
	killAndRebalance(b, api.NewClusterClient(n2))
}

// visitPages waits until each page shows the given text, and checks its layout.
func visitPages(b *browser, state string, texts map[string]string) {
	for page, text := range texts {
		b.open(page)
		b.see("main", text)
		b.checkLayout(page + "-" + state)
	}
}

func inspect(b *browser, key string) {
	b.open("ring") // leave the previous key
	b.open("keys")
	b.fill("[name=key]", key+"\r")
	b.see("#replicas", "Replicas")
}

func writeThrough(b *browser, node, consistency, value string) {
	b.choose("through", node)
	b.choose("consistency", consistency)
	b.fill("[name=value]", value)
	b.click("#write")
	b.see("#result", "Stored")
}

// awaitCopies waits until the inspector shows the given values on each of the three replicas.
func awaitCopies(b *browser, n1, n2, n3 string) {
	b.t.Helper()
	b.await(`['n1', 'n2', 'n3'].map(n => Array.from(document.querySelectorAll('[data-node=' + n + '] .value'), e => e.innerText).sort()).join('|') === %q`,
		n1+"|"+n2+"|"+n3)
}

func showCollection(b *browser, kv api.KVClient) {
	data, err := collection.Encode(distrib.TypeHash, []collection.Member{
		{Name: []byte("name"), Value: []byte("<b>Ada")}, {Name: []byte("biography"), Value: []byte(strings.Repeat("x", 3000))},
	})
	require.NoError(b.t, err)
	_, err = kv.Put(b.t.Context(), &api.PutRequest{Key: []byte("fields"), Value: data, Type: api.ValueType_HASH})
	require.NoError(b.t, err)
	inspect(b, "fields")
	b.see("#versions", "<b>Ada")
	b.see("#versions", "A hash with 2 members, 1 shown")
	b.await(`document.querySelector('#write').hidden && !document.querySelector('.version .edit')`)
	b.click(".version .expand")
	b.see("#versions", "biography")
	b.checkLayout("keys-collection")
}

func resolveConflict(b *browser, kv api.KVClient) {
	inspect(b, "color")
	b.see("#versions", "The key does not exist")
	writeThrough(b, "n1", "unchanged", "red")
	awaitCopies(b, "red", "red", "red")

	b.click("#partition-n1")
	b.see("#demo", "No messages pass between n1 and n2, n3")
	b.awaitUsable("#heal") // all nodes have their faults
	writeThrough(b, "n1", "one", "green")
	awaitCopies(b, "green", "red", "red")
	b.choose("expiry", "set")
	b.fill("[name=ttl]", "3600")
	writeThrough(b, "n2", "quorum", "yellow")
	awaitCopies(b, "green", "yellow", "yellow")
	b.see("#versions", "The replicas differ")
	b.checkLayout("keys-partitioned")

	b.click("#heal")
	awaitCopies(b, "green,yellow", "green,yellow", "green,yellow")
	b.see("#versions", "Conflict: 2 siblings")
	b.see(".version:last-child", "yellow")
	b.see(".version:last-child", "min left")
	b.await(`/Clock\s+register:\d+ n2:\d+/.test(document.querySelector('.version:last-child').innerText)`)
	b.checkLayout("keys-conflict")

	b.click(".version:last-child .keep")
	awaitCopies(b, "yellow", "yellow", "yellow")
	got, err := kv.Get(b.t.Context(), &api.GetRequest{Key: []byte("color")})
	require.NoError(b.t, err)
	require.Len(b.t, got.GetSiblings(), 1)
	require.Equal(b.t, "yellow", string(got.GetSiblings()[0].GetValue()))
	require.NotZero(b.t, got.GetSiblings()[0].GetExpiresMs(), "keeping a sibling must keep its expiry")
}

// showHostileData checks that markup stays text. If it became an element, the content security
// policy would stop its script, and the violation would fail the test too.
func showHostileData(b *browser, kv api.KVClient) {
	const markup = `"'></a><img class=hostile src=x onerror="window.hostile=1"><script>window.hostile=1</script>`
	const typed = markup + `&key=#%41\\\xe2\x80\xae\x00` // with a backslash, a right-to-left override and a zero
	key := []byte(markup + "&key=#%41\\\u202e\x00")
	var first *api.PutResponse
	put := func(value string) (*api.PutResponse, error) {
		return kv.Put(b.t.Context(), &api.PutRequest{
			Key:     key,
			Value:   []byte(value),
			Context: first.GetContext(),
			Level:   &api.Level{Consistency: api.Consistency_ALL},
		})
	}
	require.Eventually(b.t, func() bool { // n2 may not have noticed the end of the partition yet
		first, _ = put("first")
		return first != nil
	}, browserTimeout, 100*time.Millisecond)
	for _, sibling := range []string{markup, "\xff\x00" + strings.Repeat("x", 100_000)} {
		_, err := put(sibling)
		require.NoError(b.t, err)
	}
	inert := func() { b.await("!window.hostile && !document.querySelector('.hostile, main script')") }

	b.open("hot")
	for shown, deadline := false, time.Now().Add(browserTimeout); !shown; time.Sleep(20 * time.Millisecond) {
		_, _ = kv.Get(b.t.Context(), &api.GetRequest{Key: key}) // only its traffic matters
		shown, _ = runAction(b, chromedp.Evaluate[bool](`document.querySelector('main').innerText.includes('<img class=hostile')`))
		require.True(b.t, time.Now().Before(deadline), "the key never became hot")
	}
	inert()

	b.open("keys")
	b.fill("[name=key]", `"'>`)
	b.click("#list")
	b.see("#listing h2", "1 key")
	b.see("#listing", "<img class=hostile")
	inert()
	b.click("#listing a")
	b.see("#versions", markup)
	b.see("#versions", "ff 00 78")
	b.see("#versions", "The first 512 B of 97.7 KiB")
	b.await("document.querySelector('[name=key]').value === %q", typed)
	inert()
	b.checkLayout("keys-hostile")

	b.await("window.confirm = (question) => { window.declined = question; return false; }, true")
	b.click(".edit")
	b.fill("[name=value]", "x\b")
	b.see("#write", "Replace the siblings")
	b.click("#write")
	b.await("window.declined?.includes('empty value')")
	b.see("#versions", markup)

	b.fill("[name=value]", "merged")
	b.click("#write")
	awaitCopies(b, "merged", "merged", "merged")
}

func watchLoad(b *browser) {
	b.click("#load")
	b.open("health")
	b.await(`/Reads\s*[1-9][^]*Median\s*\d/.test(document.querySelector('main').innerText)`)
	const drawnLines = `Array.from(document.querySelector('.chart').querySelectorAll('path')).filter(p => p.getTotalLength() > 0).length === %d`
	b.await(drawnLines, 3)
	for _, lines := range []int{2, 3} { // the legend hides a line, and shows it again
		b.click(".chart button")
		b.await(drawnLines, lines)
	}
	b.await("document.querySelector('.chart svg').dispatchEvent(new PointerEvent('pointermove', {clientX: 300}))")
	b.await("document.querySelector('.chart .cursor') !== null")
	if *screenshots != "" {
		time.Sleep(time.Minute) // fills the charts
	}
	visitPages(b, "load", map[string]string{"health": "3 of 3", "hot": "load/0", "node": "Write amplification"})
	b.click("#load")
}

// killAndRebalance kills the node that serves the page, which also keeps a rebalance from ending.
func killAndRebalance(b *browser, cluster api.ClusterClient) {
	b.open("ring")
	b.choose("node", "n2")
	b.choose("kind", "leave")
	b.click("form button.primary")
	b.see("main", "Ring, with the planned change")
	b.checkLayout("ring-plan")
	plan, err := runAction(b, chromedp.Evaluate[string](`document.querySelector('main').innerText.match(/cluster commit (\S+)/)[1]`))
	require.NoError(b.t, err)
	require.Contains(b.t, plan, "leave:n2")

	b.click("#kill-n1")
	b.see("#session", "As seen by n2")
	b.do(chromedp.Reload())
	inspect(b, "color")
	b.see("#versions", "Only 2 of 3 replicas answered")
	b.open("health")
	b.see("main", "node_down")
	b.checkLayout("health-down")

	require.Eventually(b.t, func() bool { // etcd may be electing a leader
		p, err := cluster.Plan(b.t.Context(), &api.PlanRequest{Changes: []*api.Change{{Kind: "replicas", Replicas: 2}}})
		if err == nil {
			_, err = cluster.Commit(b.t.Context(), &api.CommitRequest{Id: p.GetId()})
		}
		return err == nil
	}, browserTimeout, 100*time.Millisecond)
	b.open("ring")
	b.see("main", "set replication factor to 2")
	b.see("main", "n1: node is down")
	b.checkLayout("ring-rebalance")
	b.click("#start-n1")
	b.awaitUsable("#kill-n1")
}

func TestConsoleAsksForToken(t *testing.T) {
	testenv.Acceptance(t)
	testenv.Tool(t, "chromium")
	t.Parallel()
	ca := certs.Options{CADir: t.TempDir()}
	_, err := certs.CreateCA(ca)
	require.NoError(t, err)
	pair, err := certs.CreateNode(ca, "n1", []string{"127.0.0.1"})
	require.NoError(t, err)
	token, _, err := certs.CreateToken(ca, "viewer", certs.Access{Role: certs.ReadOnly})
	require.NoError(t, err)
	n, err := node.Start(t.Context(), node.Config{
		Name: "n1", Dir: t.TempDir(), Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0", BootstrapExpect: 1, Logger: slog.New(slog.DiscardHandler),
		TLS: certs.Files{CA: filepath.Join(ca.CADir, "ca.crt"), Cert: pair.Cert, Key: pair.Key},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, n.Close(context.Background())) })

	b := newBrowser(t, func(m chromedp.ConsoleMessage) bool {
		return m.Source == "network" && strings.Contains(m.Text, "status of 401")
	})
	b.do(chromedp.Navigate("https://" + n.HTTPAddr()))
	b.fill("[name=token]", "wrong\r")
	b.see("main", "the token is malformed")
	b.checkLayout("sign-in")
	b.await("document.querySelector('[name=token]').value = %q", token)
	b.click("form button")
	b.see("#session", "client viewer (read-only)")
	b.see("main", "need the role monitor")
	inspect(b, "color")
	b.await("!document.querySelector('#write').checkVisibility() && !document.querySelector('.demo')")
	b.click("#session button")
	b.awaitUsable("[name=token]")
}
