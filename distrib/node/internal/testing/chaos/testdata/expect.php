<?php
function expect($want, $got) {
    if ($want !== $got) {
        throw new Exception('got ' . var_export($got, true) . ', want ' . var_export($want, true));
    }
}
