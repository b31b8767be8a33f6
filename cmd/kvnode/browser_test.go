package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

var screenshots = flag.String("screenshots", "", "save screenshots of the console in this directory")

// browserTimeout ends a step that would otherwise hang.
const browserTimeout = time.Minute

// browser is a tab of a headless Chromium.
type browser struct {
	t   *testing.T
	ctx context.Context
}

// newBrowser starts Chromium. The test fails if a page logs a message for which expected returns
// false. That includes exceptions, failed requests and violations of the content security policy.
func newBrowser(t *testing.T, expected func(chromedp.ConsoleMessage) bool) *browser {
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(testenv.Tool(t, "chromium")),
		chromedp.DisableGPU, chromedp.IgnoreCertErrors, chromedp.StartTimeout(browserTimeout),
		chromedp.Flag("disable-component-update", true), chromedp.Flag("lang", "en-US"))
	if os.Geteuid() == 0 {
		options = append(options, chromedp.NoSandbox) // Chromium cannot use its sandbox as root
	}
	ctx, stopBrowser := chromedp.NewExecAllocator(context.Background(), options...)
	ctx, closeTab := chromedp.NewContext(ctx)
	var reader sync.WaitGroup
	t.Cleanup(func() {
		closeTab()
		stopBrowser()
		reader.Wait()
	})
	require.NoError(t, chromedp.Do(ctx))
	messages := chromedp.Console(ctx)
	reader.Go(func() {
		for m, err := range messages {
			if err == nil && m.Type != chromedp.ConsoleDebug && !expected(m) {
				t.Errorf("the browser logged: %v", m)
			}
		}
	})
	b := &browser{t, ctx}
	b.do(chromedp.EmulateViewport(desktopWidth, 800))
	return b
}

const desktopWidth, phoneWidth = 1200, 375

func runAction[T any](b *browser, action chromedp.Action[T]) (T, error) {
	ctx, cancel := context.WithTimeout(b.ctx, browserTimeout)
	defer cancel()
	return chromedp.Run(ctx, action)
}

func (b *browser) do(steps ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	_, err := runAction(b, chromedp.Steps(steps...))
	require.NoError(b.t, err)
}

// await waits until a JavaScript expression is true. It continues across a reload of the page.
func (b *browser) await(format string, args ...any) {
	b.t.Helper()
	expression := fmt.Sprintf(format, args...)
	for deadline := time.Now().Add(browserTimeout); ; time.Sleep(50 * time.Millisecond) {
		ok, err := runAction(b, chromedp.Evaluate[bool]("!!("+expression+")"))
		if ok {
			return
		}
		if time.Now().After(deadline) {
			text, _ := runAction(b, chromedp.Evaluate[string]("document.body.innerText"))
			b.t.Fatalf("never true: %s\nerror: %v\nthe page shows:\n%s", expression, err, text)
		}
	}
}

// see waits until the first element that matches a selector shows a text.
func (b *browser) see(selector, text string) {
	b.t.Helper()
	b.await("document.querySelector(%q)?.innerText.includes(%q)", selector, text)
}

func (b *browser) awaitUsable(selector string) {
	b.t.Helper()
	b.await("document.querySelector(%q)?.checkVisibility()", selector+":not(:disabled)")
}

// click sends a click to an element once a user could click it. It does not use the mouse, because
// a poll may move the element at any time.
func (b *browser) click(selector string) {
	b.t.Helper()
	b.await("(e => e?.checkVisibility() && (e.click(), true))(document.querySelector(%q))", selector+":not(:disabled)")
}

// fill replaces the text of a field by typing.
func (b *browser) fill(selector, text string) {
	b.t.Helper()
	b.awaitUsable(selector)
	b.await("document.querySelector(%q).value = '', true", selector)
	b.do(chromedp.SendKeys(chromedp.CSS(selector), text))
}

// choose selects an option of the select element with the given name.
func (b *browser) choose(name, option string) {
	b.t.Helper()
	b.await("(e => e && (e.value = %q) === e.value && e.dispatchEvent(new Event('change')))(document.querySelector('select[name=%s]'))", option, name)
}

// open follows the link to one of the console's pages.
func (b *browser) open(page string) {
	b.t.Helper()
	b.click(fmt.Sprintf(`nav a[href="#/%s"]`, page))
	b.await("document.querySelector('nav [aria-current]').hash === '#/%s'", page)
}

// checkLayout requires that the page fits a desktop and a phone without scrolling sideways.
func (b *browser) checkLayout(name string) {
	b.t.Helper()
	for _, width := range []int64{phoneWidth, desktopWidth} {
		b.do(chromedp.EmulateViewport(width, 800))
		b.await("innerWidth === %d && document.documentElement.scrollWidth <= innerWidth", width)
		if *screenshots != "" {
			b.screenshot(fmt.Sprintf("%s-%d", name, width), "dark")
			b.screenshot(fmt.Sprintf("%s-%d", name, width), "light")
		}
	}
}

func (b *browser) screenshot(name, scheme string) {
	_, err := chromedp.Call(b.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
		Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}},
	})
	require.NoError(b.t, err)
	time.Sleep(300 * time.Millisecond) // for the charts to adapt
	png, err := runAction(b, chromedp.FullScreenshot(100))
	require.NoError(b.t, err)
	require.NoError(b.t, os.WriteFile(filepath.Join(*screenshots, name+"-"+scheme+".png"), png, 0o666))
}
