# A boot sector that keeps rewriting 64 blocks of its own disk, and verifies each before it overwrites it.
# It prints "." to the debug port after each pass. After an I/O error or a wrong block it prints "X", and halts.
# Every word of a block holds the block's sector number, plus 65536 for each pass.

        .code16
        .set BUFFER, 0x8000
        .set WORDS, 1024
        .set SECTORS, 8
        .set LAST_SECTOR, 64 * SECTORS
        .set PASS, 0x10000
        .set READ, 0x4200
        .set WRITE, 0x4300
        .set DEBUG_PORT, 0xe9

        .globl _start
_start: xor %ax, %ax
        mov %ax, %ds
        mov %ax, %es
        cld
pass:   movl $SECTORS, sector
block:  cmpl $0, base
        je write
        mov $READ, %ax
        call disk
        call pattern
        sub $PASS, %eax
        repe scasl
        jne fail
write:  call pattern
        rep stosl
        mov $WRITE, %ax
        call disk
        addl $SECTORS, sector
        cmpl $LAST_SECTOR, sector
        jbe block
        addl $PASS, base
        mov $'.', %al
        out %al, $DEBUG_PORT
        jmp pass

# Sets the registers of a string instruction on the buffer.
pattern:
        mov base, %eax
        add sector, %eax
        mov $BUFFER, %di
        mov $WORDS, %cx
        ret

# Calls the BIOS function in %ax. %dl still has the boot drive.
disk:   mov $packet, %si
        int $0x13
        jc fail
        ret

fail:   mov $'X', %al
        out %al, $DEBUG_PORT
        cli
        hlt

base:   .long 0
packet: .word 16, SECTORS, BUFFER, 0
sector: .quad 0

        .org 510
        .word 0xaa55
