package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	cdpbrowser "github.com/chromedp/cdproto/browser"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
)

func store(b *browser, kv api.KVClient, key, value string, expires int64) {
	b.t.Helper()
	require.Eventually(b.t, func() bool {
		_, err := kv.Put(b.t.Context(), &api.PutRequest{
			Key: []byte(key), Value: []byte(value), ExpiresMs: expires, Level: &api.Level{Consistency: api.Consistency_ALL},
		})
		return err == nil
	}, browserTimeout, time.Millisecond)
}

func requireStored(b *browser, kv api.KVClient, key, value string, expires int64) {
	b.t.Helper()
	got, err := kv.Get(b.t.Context(), &api.GetRequest{Key: []byte(key)})
	require.NoError(b.t, err)
	require.Len(b.t, got.GetSiblings(), 1, key)
	require.Equal(b.t, value, string(got.GetSiblings()[0].GetValue()), key)
	require.Equal(b.t, expires, got.GetSiblings()[0].GetExpiresMs(), key)
}

// appendText types at the end of the value in the form.
func appendText(b *browser, text string) {
	b.awaitUsable("[name=value]")
	b.await("(e => (e.selectionStart = e.value.length, true))(document.querySelector('[name=value]'))")
	b.do(chromedp.SendKeys(chromedp.CSS("[name=value]"), text))
}

func browseKeys(b *browser, kv api.KVClient) {
	for i := range 58 {
		store(b, kv, fmt.Sprint("page/", i), strings.Repeat("x", 2048), time.Now().Add(5*time.Hour).UnixMilli())
	}
	b.open("keys")
	b.fill("[name=key]", "page/")
	b.click("#list")
	b.await("document.querySelector('[name=key]').defaultValue === 'page/' && (window.listed = new Set())")
	for _, page := range [][2]string{{"50 keys", "#next"}, {"8 keys", "#previous"}, {"50 keys", "#listing a"}} {
		b.see("#listing h2", page[0])
		b.see("#listing tbody tr", "2.0 KiB\t5 h")
		b.await("document.querySelectorAll('#listing a').forEach(a => listed.add(a.innerText)), true")
		if page[1] == "#previous" {
			b.checkLayout("keys-table")
		}
		b.click(page[1])
	}
	b.await("listed.size === 58")
}

// editValues saves with the form's defaults, which must change only the typed bytes.
func editValues(b *browser, kv api.KVClient) {
	expires, downloads := time.Now().Add(time.Hour).UnixMilli(), b.t.TempDir()
	_, err := chromedp.Call(b.ctx, cdpbrowser.SetDownloadBehavior, cdpbrowser.SetDownloadBehaviorParams{Behavior: "allow", DownloadPath: downloads})
	require.NoError(b.t, err)
	for _, c := range []struct{ key, value, shown string }{
		{"json", `{"id":12345678901234567891,"2":1.10,"1":[],"s":"a, \"{b}\""}`, "{\n  \"id\": 12345678901234567891,\n  \"2\": 1.10,\n  \"1\": [],\n"},
		{"crlf", "a\r\nb\\x41\r\n", "b\\x41"},
		{"mixed", "a\r\nb\nc\r", "b"},
		{"binary", "\xef\xbb\xbf\xff\x00\\x41\r\n", "ef bb bf ff"},
		{"long", "[" + strings.Repeat(`{"é":1},`, 1000) + `"end"]`, "[\n  {\n    \"é\": 1\n  },"},
	} {
		store(b, kv, c.key, c.value, expires)
		inspect(b, c.key)
		b.see(".version .value", c.shown)
		if c.key == "long" {
			b.click(".expand")
			b.see(".version .value", "\"end\"\n]")
			b.click(".edit")
		}
		b.click(".download")
		require.Eventually(b.t, func() bool {
			saved, _ := os.ReadFile(filepath.Join(downloads, c.key+".bin"))
			return string(saved) == c.value
		}, browserTimeout, 20*time.Millisecond)
		appendText(b, " ")
		b.checkLayout("keys-" + c.key)
		b.click("#write")
		b.see("#result", "Stored")
		requireStored(b, kv, c.key, c.value+" ", expires)
	}

	inspect(b, "json")
	appendText(b, "mine")
	store(b, kv, "json", "theirs", expires)
	b.see("#changed", "The key has changed")
	b.await("window.confirm = (question) => { window.accepted = question; return true; }, true")
	b.click("#write")
	b.await("window.accepted.includes('no longer a valid JSON')")
	b.see("#result", "nothing was written")
	b.checkLayout("keys-changed")
	requireStored(b, kv, "json", "theirs", expires)
	b.click("#discard")
	b.choose("expiry", "none")
	b.click("#write")
	b.see("#result", "Stored")
	requireStored(b, kv, "json", "theirs", 0)
}
