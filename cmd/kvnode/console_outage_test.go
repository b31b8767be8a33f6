package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func event(node, kind string) string {
	return fmt.Sprintf("#events [data-about=%s][data-kind=%s]", node, kind)
}

// seeEvent expands the list, because a busy machine adds events of its own.
func seeEvent(b *browser, node, kind, text string) {
	b.t.Helper()
	b.await(`Array.from(document.querySelectorAll(%q)).some(e => e.innerText.includes(%q)) ||
		(e => e?.innerText.startsWith('Show all') && e.click())(document.querySelector('#events button'))`, event(node, kind), text)
}

// awaitSavedHistory waits until a node's history file has all samples up to now. The node saves
// them in the background, so a kill can lose samples that the console has already shown.
func awaitSavedHistory(t *testing.T, path string) {
	t.Helper()
	now := time.Now().UnixMilli()
	require.Eventually(t, func() bool {
		text, _ := os.ReadFile(path) // the file may not exist yet
		for line := range strings.Lines(string(text)) {
			var entry struct{ Sample struct{ MS int64 } }
			if json.Unmarshal([]byte(line), &entry) == nil && entry.Sample.MS >= now {
				return true
			}
		}
		return false
	}, browserTimeout, 100*time.Millisecond, "%s has no new sample", path)
}

// TestConsoleExplainsOutage kills the node that serves the page. After its restart, that node's own
// console must show the outage, its cause, and the samples from before it.
func TestConsoleExplainsOutage(t *testing.T) {
	testenv.Tool(t, "chromium")
	t.Parallel()
	dir := t.TempDir()
	url, _ := serveDemo(t, dir)
	b := newBrowser(t, func(chromedp.ConsoleMessage) bool { return false })
	fillCharts := func() {
		if *screenshots != "" {
			time.Sleep(30 * time.Second)
		}
	}
	b.do(chromedp.Navigate(url + "/#/node?node=n1"))
	b.click("#load")
	b.await("document.querySelector('.chart path').getTotalLength() > 0")
	awaitSavedHistory(t, filepath.Join(dir, "n1", "history"))
	fillCharts()

	b.click("#kill-n1")
	b.see("#session", "As seen by n2")
	b.see("main", "n1 did not answer")
	seeEvent(b, "n1", "node_down", "ongoing")
	b.checkLayout("node-down")
	b.open("health")
	b.see("#outage", "ongoing for")
	b.open("ring")
	b.await(`document.querySelectorAll('.ring path.down').length === 3 && /n1\s+down/.test(document.querySelector('main table').innerText)`)
	b.checkLayout("ring-down")
	b.await(`Boolean(location.hash = '#/node?node=n1')`)
	fillCharts()
	b.click("#start-n1")
	b.see("#session", "As seen by n1")
	fillCharts()

	b.do(chromedp.Reload())
	b.see("#session", "As seen by n1")
	seeEvent(b, "n1", "crashed", "without a clean shutdown")
	b.await(`(([line, ...outages]) => outages.some(o => line.x <= o.x && line.x + line.width > o.x + o.width))(
		['path', 'rect'].flatMap(tag => Array.from(document.querySelector('.chart').querySelectorAll(tag), e => e.getBBox())))`)
	b.checkLayout("node-restarted")
	b.open("health")
	seeEvent(b, "n1", "crashed", "Unreachable from n")
	b.await(`/n1\s+up.*\d+\.\d+\.\d+.*%%\s+[\d.]+ .iB\s+[\d.]+ .iB\s+[\d.]+ m?s/.test(document.querySelector('#nodes').innerText)`)
	b.see("#outage", "Worst outage")
	b.checkLayout("health-restarted")

	b.click("#partition-n3")
	seeEvent(b, "n3", "partitioned", "ongoing")
	b.click("#heal")
	b.await("!document.querySelector('.demo [aria-busy]') && document.querySelector('#heal').disabled") // a reload would abort the request
	b.choose("window", "1h")
	b.do(chromedp.Reload())
	seeEvent(b, "n3", "partitioned", "kept running")
	seeEvent(b, "n1", "crashed", "for ")
	b.await("!document.querySelector(%q)", event("n3", "crashed"))
	b.checkLayout("health-hour")
}

// TestNewDemoHasNoIncident checks the first page that a new user sees. The only events besides the
// starts may be those that report a busy machine: a process that did not run, or a slow disk.
func TestNewDemoHasNoIncident(t *testing.T) {
	testenv.Tool(t, "chromium")
	dir := t.TempDir()
	url, _ := serveDemo(t, dir)
	b := newBrowser(t, func(chromedp.ConsoleMessage) bool { return false })
	for _, node := range []string{"n1", "n2", "n3"} {
		awaitSavedHistory(t, filepath.Join(dir, node, "history"))
	}
	b.do(chromedp.Navigate(url))
	b.see("h1", "The cluster is healthy")
	b.await(`Array.from(document.querySelectorAll('#events li:not([data-kind=paused], [data-kind=store_slow])'),
		e => e.dataset.about + ' ' + e.dataset.kind).sort().join() === %q`, "n1 started,n2 started,n3 started")
	b.await("/^$|paused/.test(document.querySelector('#outage').innerText)")
	b.await(`document.querySelector('#nodes').innerText.match(/100\.0%%/g)?.length >= 3`)

	b.click("#kill-n3")
	b.await(`Array.from(document.querySelectorAll('.findings a'), a => a.href).some(url => url.endsWith('/docs/operating/runbook.md#dead-node'))`)
}
