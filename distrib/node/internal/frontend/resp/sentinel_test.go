package resp

import (
	"bufio"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// threeNodes returns the endpoints of n1 in a healthy cluster.
func threeNodes() Endpoints {
	return Endpoints{
		Self:   Endpoint{"n1", "db1:1", true, true},
		Others: []Endpoint{{"n2", "[::2]:2", true, true}, {"n3", "db3:3", true, true}},
	}
}

func inMinority() Endpoints {
	d := threeNodes()
	d.InMinority = true
	return d
}

func withSentinel(t *testing.T, test func(c *pipeClient)) {
	withPipeClient(t, newMapService(), func(c *pipeClient) {
		c.server.SetEndpoints(threeNodes())
		test(c)
	})
}

// connect opens a further connection to the server of c. The caller must close it.
func (c *pipeClient) connect() *pipeClient {
	client, server := net.Pipe()
	other := *c
	other.Conn, other.replies = client, bufio.NewReader(client)
	c.server.running.Go(func() { c.server.serveConn(&socket{Conn: server, undelivered: func() int { return 0 }}) })
	return &other
}

// ask sends commands. It returns the lines that arrive within ten seconds, without the headers of
// bulk strings, and "EOF" if the connection ends.
func (c *pipeClient) ask(commands string) string {
	if commands != "" {
		_, err := io.WriteString(c, commands+"\n")
		require.NoError(c, err)
	}
	_ = c.SetReadDeadline(time.Now().Add(10 * time.Second)) // fails if the connection has ended
	text, err := io.ReadAll(c.replies)
	var lines []string
	for line := range strings.Lines(string(text)) {
		if line[0] != '$' || line[1] == '-' {
			lines = append(lines, strings.TrimSpace(line))
		}
	}
	if err == nil {
		lines = append(lines, "EOF")
	}
	return strings.Join(lines, " ")
}

func TestSentinelCommands(t *testing.T) {
	withSentinel(t, func(c *pipeClient) {
		const master = "name cambium ip db1 port 1 runid n1 flags master role-reported master config-epoch 0 quorum 1 num-slaves 0 num-other-sentinels 2"
		require.Equal(c, "*2 db1 1", c.ask("SENTINEL get-master-addr-by-name cambium"))
		require.Equal(c, "*1 *20 "+master, c.ask("SENTINEL MASTERS"))
		require.Equal(c, "*2 *10 name n2 ip ::2 port 2 runid n2 flags sentinel *10 name n3 ip db3 port 3 runid n3 flags sentinel",
			c.ask("SENTINEL SENTINELS cambium"))
		require.Equal(c, "*0 *0", c.ask("SENTINEL REPLICAS cambium\nSENTINEL SLAVES cambium"))
		require.Equal(c, "*-1", c.ask("SENTINEL get-master-addr-by-name mymaster"))
		require.Contains(c, c.ask("SENTINEL MASTER mymaster"), "-ERR No such master with that name")
		require.Contains(c, c.ask("SENTINEL FAILOVER cambium"), "-ERR unknown subcommand")
		c.ask("HELLO 3")
		require.Equal(c, "%10 "+master, c.ask("SENTINEL MASTER cambium"))

		c.server.SetEndpoints(inMinority())
		later := c.connect()
		defer later.Close()
		require.Equal(c, "*-1 *0", later.ask("SENTINEL get-master-addr-by-name cambium\nSENTINEL MASTERS"))
		require.Contains(c, later.ask("SENTINEL MASTER cambium"), "-MASTERDOWN")
	})
}

func TestChoiceOfMaster(t *testing.T) {
	// A node is healthy (h), has a problem (p) or is down (d). The first one is asked.
	for states, want := range map[string]string{"hhh": "0", "phh": "1", "pdh": "2", "ppp": "0", "dpp": "1", "ddd": ""} {
		var nodes []Endpoint
		for i, state := range states {
			nodes = append(nodes, Endpoint{Name: fmt.Sprint(i), Up: state != 'd', Healthy: state == 'h'})
		}
		master, _ := (&Endpoints{Self: nodes[0], Others: nodes[1:]}).master()
		require.Equal(t, want, master.Name, states)
	}
}

func TestSharedAddressIsListedOnce(t *testing.T) {
	d := Endpoints{Self: Endpoint{Addr: "a:1"}, Others: []Endpoint{{Addr: "a:1"}, {Addr: "b:1"}, {Addr: "b:1"}}}
	require.Equal(t, []Endpoint{{Addr: "b:1"}}, d.sentinels())
}

func TestSubscriptions(t *testing.T) {
	withSentinel(t, func(c *pipeClient) {
		for _, refused := range []string{"SUBSCRIBE news", "SUBSCRIBE +sdown news", "SUBSCRIBE *", "PSUBSCRIBE __keyspace@0__:*"} {
			require.Contains(c, c.ask(refused), "-ERR subscriptions are out of scope", refused)
		}
		for _, name := range []string{"SUBSCRIBE", "UNSUBSCRIBE"} {
			require.Contains(c, c.ask(name+strings.Repeat(" +sdown", maxSubscriptions+1)), fmt.Sprint("at most ", maxSubscriptions))
		}
		require.Equal(c, "*3 unsubscribe $-1 :0", c.ask("UNSUBSCRIBE"))
		require.Equal(c, "*3 subscribe +switch-master :1 *3 subscribe +sdown :2", c.ask("SUBSCRIBE +switch-master +sdown"))
		require.Equal(c, "*2 pong hello", c.ask("PING hello"))
		require.Contains(c, c.ask("GET a"), "-ERR Can't execute 'get'")

		other := c.connect()
		defer other.Close()
		other.ask("HELLO 3")
		require.Equal(c, ">3 psubscribe * :1 +PONG :0", other.ask("PSUBSCRIBE *\nPING\nPUBLISH +switch-master forged"))
		require.Empty(c, c.ask(""))

		d := threeNodes()
		d.Others[1].Up, d.Others[1].Healthy = false, false
		c.server.SetEndpoints(d)
		c.server.SetEndpoints(d)
		require.Equal(c, "*3 message +switch-master cambium db3 3 db1 1", c.ask(""))
		require.Equal(c, ">4 pmessage * +switch-master cambium db3 3 db1 1", other.ask(""))

		require.Equal(c, "*3 unsubscribe +switch-master :1 *3 unsubscribe +sdown :0 +PONG", c.ask("UNSUBSCRIBE\nPING"))
		require.Equal(c, "+RESET", other.ask("RESET"))
		d.Others = nil
		c.server.SetEndpoints(d)
		require.Empty(c, c.ask("")+other.ask(""))
	})
}

func TestSwitchFollowsRepliesInFlight(t *testing.T) {
	withPipeClient(t, &scriptedService{value: []byte("v"), getDelay: time.Second}, func(c *pipeClient) {
		c.server.SetEndpoints(threeNodes())
		subscriber := c.connect()
		defer subscriber.Close()
		subscriber.ask("SUBSCRIBE +switch-master")
		_, err := io.WriteString(c, "GET a\n")
		require.NoError(c, err)
		synctest.Wait()
		go c.server.Close()
		require.NoError(c, subscriber.SetReadDeadline(time.Now().Add(900*time.Millisecond)))
		_, err = subscriber.replies.Peek(1)
		require.Error(c, err)
		require.Equal(c, "v EOF", c.ask(""))
		require.Equal(c, "*3 message +switch-master cambium db1 1 ::2 2 EOF", subscriber.ask(""))
	})
}

func TestMinorityKeepsOnlyLevelOne(t *testing.T) {
	withSentinel(t, func(c *pipeClient) {
		c.ask("CAMBIUM.CONSISTENCY one")
		for _, command := range []string{"PING", "CAMBIUM.CONSISTENCY quorum", "CAMBIUM.CONSISTENCY one\nRESET", "SUBSCRIBE +switch-master"} {
			other := c.connect()
			defer other.Close()
			other.ask(command)
			c.server.SetEndpoints(inMinority())
			require.Equal(c, "EOF", other.ask(""), command)
		}
		require.Equal(c, "$-1", c.ask("GET a"))
	})
}

// A client without Sentinel has no other node, so a problem must not keep it from this one.
func TestNodeWithProblemStopsDraining(t *testing.T) {
	withSentinel(t, func(c *pipeClient) {
		c.ask("PING")
		d := threeNodes()
		d.Self.Healthy = false
		c.server.SetEndpoints(d)
		require.Equal(c, "EOF", c.ask(""))
		later := c.connect()
		defer later.Close()
		require.Equal(c, "*2 ::2 2", later.ask("SENTINEL get-master-addr-by-name cambium"))
		c.server.SetEndpoints(d)
		require.Equal(c, "$-1", later.ask("GET a"))
	})
}

func TestNodeWithProblemKeepsDrainingBehindLoadBalancer(t *testing.T) {
	withSentinel(t, func(c *pipeClient) {
		d := threeNodes()
		d.Self.Healthy, d.Self.Addr = false, d.Others[0].Addr
		for range 2 {
			other := c.connect()
			defer other.Close()
			other.ask("SUBSCRIBE +switch-master")
			c.server.SetEndpoints(d)
			require.Equal(c, "EOF", other.ask(""))
		}
	})
}

// TestDrainNeverSplitsPipeline stops a node or cuts it off at a random time. A client repeats a
// pipeline that lacks a reply, or whose first reply is TRYAGAIN. None of its writes may then have
// been applied.
func TestDrainNeverSplitsPipeline(t *testing.T) {
	writes := 0
	for seed := range uint64(300) {
		random, service := rand.New(rand.NewPCG(seed, 0)), newMapService()
		withPipeClient(t, service, func(c *pipeClient) {
			c.server.SetEndpoints(threeNodes())
			c.do("PING\n")
			time.AfterFunc(time.Duration(random.IntN(300_000))*time.Microsecond, []func(){
				c.server.Close, func() { c.server.SetEndpoints(inMinority()) },
			}[seed%2])
			for first, ended := 0, false; !ended; {
				size := 1 + random.IntN(1<<random.IntN(10))
				replies := c.sendInSegments(random, first, size)
				ended = len(replies) < size
				repeats := ended || strings.HasPrefix(replies[0], "-TRYAGAIN")
				for i := range size {
					applied := service.has(fmt.Sprint(first + i))
					require.Equal(c, !repeats && replies[i] == "+OK\r\n", applied, "seed %d, command %d of %d", seed, i, size)
					if applied {
						writes++
					}
				}
				first += size
			}
		})
	}
	require.NotZero(t, writes)
}

// sendInSegments sets size keys, starting at the number first. It sends the pipeline in up to five
// segments, with short pauses. It returns the replies that arrive before the connection ends.
func (c *pipeClient) sendInSegments(random *rand.Rand, first, size int) (replies []string) {
	var pipeline string
	for i := range size {
		pipeline += fmt.Sprintf("SET %d v\n", first+i)
	}
	var sender sync.WaitGroup
	defer sender.Wait()
	sender.Go(func() {
		for range random.IntN(5) {
			end := random.IntN(len(pipeline))
			if random.IntN(2) == 0 {
				end = strings.LastIndex(pipeline[:end], "\n") + 1
			}
			if end > 0 {
				_, _ = io.WriteString(c, pipeline[:end]) // the reader notices the end
				pipeline = pipeline[end:]
				time.Sleep(time.Duration(random.IntN(10)) * time.Millisecond)
			}
		}
		_, _ = io.WriteString(c, pipeline)
	})
	for range size {
		reply, err := c.replies.ReadString('\n')
		if err != nil {
			break
		}
		replies = append(replies, reply)
	}
	return replies
}

func (s *mapService) has(key string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.records[location{key: key}].GetSiblings()) > 0
}
