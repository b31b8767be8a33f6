package resptest

import (
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/node"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

var scriptSeed = flag.Uint64("script-seed", 1, "seed of the random scripts and numbers")

func readLines(t *testing.T, path string) []string {
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	return strings.Split(strings.TrimSpace(string(content)), "\n")
}

func connectToBoth(t *testing.T) (valkey, cambium session) {
	valkey = connect(t, redis.Options{Addr: startValkey(t)})
	valkey.expect("config set locale-collate C", "OK")
	return valkey, connect(t, redis.Options{Addr: startNode(t, node.Config{}).RESPAddr()})
}

// TestScriptsAgainstValkey covers common idioms and faults of gopher-lua. None may be refused.
func TestScriptsAgainstValkey(t *testing.T) {
	want, got := connectToBoth(t)
	for _, script := range readLines(t, "testdata/scripts.txt") {
		script = strings.ReplaceAll(script, `\n`, "\n")
		assert.Equal(t, want.do("eval", script, 1, "k", 2, 1.5), got.do("eval", script, 1, "k", 2, 1.5), script)
	}
}

// grammar maps each symbol to its alternatives.
type grammar map[string][]string

var grammarSymbol = regexp.MustCompile(`@[a-z]+`)

func readGrammar(t *testing.T, path string) grammar {
	g := grammar{}
	for _, line := range readLines(t, path) {
		if symbol, alternatives, ok := strings.Cut(line, ":"); ok && line[0] != '#' {
			g["@"+symbol] = append(g["@"+symbol], strings.Split(alternatives, " |")...)
		}
	}
	return g
}

// expand replaces the symbols in text. Beyond the given depth, it prefers first alternatives.
func (g grammar) expand(rng *rand.Rand, text string, depth int) string {
	return grammarSymbol.ReplaceAllStringFunc(text, func(symbol string) string {
		choice := g[symbol][rng.IntN(len(g[symbol]))]
		if depth <= 0 && strings.Contains(choice, "@") {
			choice = g[symbol][0]
		}
		return g.expand(rng, strings.TrimSpace(choice), depth-1)
	})
}

// scriptPrelude defines show, which records the number, types and exact values of its arguments,
// and try, which shows the results of a call.
const scriptPrelude = `local shown, keys = {}, {-2, -1, 0, 1, 2, 2.5, 3, 4, 5, 6, 7, 8, 20, '2', 'p', 'q', 'ok', 'err', true}
local function describe(v, depth)
	if type(v) == 'table' and depth < 2 then
		local fields = {}
		for _, key in ipairs(keys) do
			if v[key] ~= nil then fields[#fields + 1] = tostring(key) .. '=' .. describe(v[key], depth + 1) end
		end
		return '{' .. table.concat(fields, ',') .. '}' .. table.maxn(v)
	elseif type(v) == 'table' or type(v) == 'function' then return type(v)
	elseif type(v) == 'string' then return '"' .. v .. '"'
	elseif v ~= v then return 'NaN'
	elseif type(v) == 'number' and math.abs(v) < math.huge then return string.format('%.17g', v) end
	return tostring(v)
end
local function show(...)
	for i = 1, select('#', ...) do shown[#shown + 1] = describe(select(i, ...), 0) end
	shown[#shown + 1] = ';'
end
local function try(f, ...) show(f(...)) end
`

// compareScript requires Valkey's result, an error from both servers, or an explicit refusal.
func compareScript(t *testing.T, valkey, cambium session, body string) (outcome string) {
	script := scriptPrelude + "try(function(...) " + strings.ReplaceAll(body, "<newline>", "\n") + " end, 7, 8) return shown"
	want, wantErr := valkey.conn.Eval(t.Context(), script, nil).Result()
	got, err := cambium.conn.Eval(t.Context(), script, nil).Result()
	switch {
	case err != nil && wantErr != nil:
		return "failed"
	case err != nil && refusal.MatchString(err.Error()):
		return "refused"
	}
	assert.Equal(t, fmt.Sprint(want, wantErr), fmt.Sprint(got, err), "seed %d: %.2000s", *scriptSeed, body)
	return "succeeded"
}

var refusal = regexp.MustCompile(`(is not supported( in scripts)?|' command); nothing was written$`)

func TestUnusualScripts(t *testing.T) {
	valkey, cambium := connectToBoth(t)
	names := func(prefix string, count int) (list string) {
		for i := range count {
			list += fmt.Sprint(prefix, i, ", ")
		}
		return list + "z"
	}
	for _, body := range append(readLines(t, "testdata/unusual_scripts.txt"),
		"return "+strings.Repeat("(", 200)+"1"+strings.Repeat(")", 200),
		strings.Repeat("do ", 200)+strings.Repeat("end ", 200),
		"local "+names("a", 60)+" return function() return "+names("a", 60)+" end",
		"local z, s = 1, 'a' local t = {"+names("", 600)+"} function t:m(x) return x end return t:m(0.5), s:upper(), ('b'):rep(2), {p = 'c'}, z < 1.5, t.q",
	) {
		compareScript(t, valkey, cambium, body)
	}
}

// TestNumberArguments compares the digits that a command receives. No number may be refused.
func TestNumberArguments(t *testing.T) {
	valkey, cambium := connectToBoth(t)
	rng := rand.New(rand.NewPCG(*scriptSeed, 0))
	for range testenv.Size(5, 10, 50) {
		args := []any{"eval", "for i, n in ipairs(ARGV) do ARGV[i] = redis.call('echo', n + 0) end return ARGV", 0}
		for range 100 {
			args = append(args, rng.Float64()*1e9, math.Ldexp(rng.Float64()-0.5, rng.IntN(2098)-1074),
				math.Ldexp(1, rng.IntN(2098)-1074), fmt.Sprint(rng.Int64()>>rng.IntN(63), "e", rng.IntN(60)-30))
		}
		require.Equal(t, strings.Fields(valkey.do(args...)), strings.Fields(cambium.do(args...)), "seed %d", *scriptSeed)
	}
}

func TestGeneratedScripts(t *testing.T) {
	valkey, cambium := connectToBoth(t)
	g, count := readGrammar(t, "testdata/lua.grammar"), testenv.Size(100, 1000, 10_000)
	for _, start := range []string{"@program", "@call", "@search"} {
		rng, outcomes := rand.New(rand.NewPCG(*scriptSeed, 0)), map[string]int{}
		for range count {
			body := g.expand(rng, start, 4+rng.IntN(4))
			outcome := compareScript(t, valkey, cambium, body)
			if outcome == "failed" { // the grammar must yield only valid scripts
				require.NoError(t, valkey.conn.ScriptLoad(t.Context(), strings.ReplaceAll(body, "<newline>", "\n")).Err(), body)
			}
			outcomes[outcome]++
		}
		t.Log(start, outcomes)
		require.Less(t, outcomes["refused"], count/10, start)
		require.Greater(t, outcomes["succeeded"], count/2, start)
	}
}
